"""The schedule tool server, as stored sessions of releases 0.6 to 0.8 name it."""

from corral.runner.acp.tools.schedule_server import main

__all__ = ["main"]
