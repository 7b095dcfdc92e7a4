"""Build command lines that start Corral's programs from an agent's environment."""

import shutil
import sys
from pathlib import Path

import corral
from corral.core.system.search_path import filter_path


def command(program: str) -> list[str]:
    """Return a command line for `tamq` or `cowboy` that works from any directory.

    PATH comes first: on NixOS it gives a path that survives an upgrade.
    """
    folders = [filter_path()]
    if "/" in sys.argv[0]:  # after `python -c`, its folder would be the current directory
        folders.append(str(Path(sys.argv[0]).absolute().parent))
    if resolved := shutil.which(program, path=":".join(folders)):
        return [resolved]
    source = Path(corral.__file__).parents[1]
    return ["env", f"PYTHONPATH={source}", sys.executable, "-P", "-m", f"corral.{program}.main"]


def mcp_command(socket: Path) -> list[str]:
    """Return the MCP server's command line. It names the socket: agents drop most variables."""
    return [*command("tamq"), "--socket", str(socket), "mcp"]
