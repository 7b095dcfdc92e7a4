"""`python -P -m corral.local.demo`, the manual's name for the demo in `corral.demo`."""

import sys

from corral.demo.main import main

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
