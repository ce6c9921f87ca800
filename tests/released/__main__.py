"""`python -m tests.released`: regenerate the manifest for a release."""

import sys
from pathlib import Path

# As under pytest, `released` is a top-level package.
sys.path.insert(0, str(Path(__file__).parents[1]))

from released import commands, configuration, formats, http_api, modules, text


def main() -> None:
    """Describe the interface as it is today."""
    text.write("modules", modules.describe())
    text.write("commands", commands.describe())
    text.write("http_api", http_api.describe())
    text.write("configuration", configuration.describe())
    formats.write_newest()


if __name__ == "__main__":
    main()
