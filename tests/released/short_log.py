"""`licraft run` with a log that is compacted after a few entries, to keep the recorded data
small. It also trusts its wall clock at once, so that a recording can skip days.
"""

import functools
import sys
from pathlib import Path

from licraft.cli.main import main
from licraft.replication.pysyncobj_engine import EngineConfig
from licraft.server import lifecycle
from licraft.server.config import ServerConfig


def command_of(config: Path) -> list[str]:
    """Return the command that starts such a server."""
    return [sys.executable, str(Path(__file__).resolve()), "run", "--config", str(config)]


if __name__ == "__main__":
    short = functools.partial(EngineConfig, compaction_entries=30, compaction_period_s=1.0)
    vars(lifecycle)["EngineConfig"] = short
    vars(lifecycle)["ServerConfig"] = functools.partial(ServerConfig, wall_believed_after_s=0.0)
    main()
