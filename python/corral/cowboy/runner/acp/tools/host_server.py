"""The host tool server, as stored sessions of release 0.8 name it."""

from corral.runner.acp.tools.host_server import main

__all__ = ["main"]
