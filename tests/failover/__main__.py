"""`python -m tests.failover`: see `suite`."""

import sys
from pathlib import Path

# As pytest has it: `support` and `failover` are packages of their own.
sys.path.insert(0, str(Path(__file__).parents[1]))

from failover.suite import main

if __name__ == "__main__":
    main()
