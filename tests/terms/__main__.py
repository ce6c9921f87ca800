"""`python -m tests.terms`: see `suite`."""

import sys
from pathlib import Path

# As pytest has it: `support` and `terms` are packages of their own.
sys.path.insert(0, str(Path(__file__).parents[1]))

from terms.suite import main

if __name__ == "__main__":
    main()
