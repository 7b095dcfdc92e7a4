"""The path by which saved deployments run the chat agent, which is in `corral.chat_agent`.

The `corral-chat` launcher of an installation up to release 0.8 imports `main` from here.
"""

import sys
from pathlib import Path

if not __package__:
    sys.path.insert(0, str(Path(__file__).resolve().parents[3]))  # run by its path, with -IS

from corral.chat_agent.main import main

if __name__ == "__main__":
    main()
