"""The schedule tool server, as stored sessions of releases 0.3 to 0.5 name it."""

from corral.runner.acp.tools.schedule_server import main

__all__ = ["main"]
