"""The path by which saved deployments run the chat agent, which is in `corral.chat_agent`."""

import sys
from pathlib import Path

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parents[3]))  # run with -IS
    from corral.chat_agent.main import main

    main()
