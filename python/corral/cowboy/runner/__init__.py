"""The names by which agents' stored sessions start the tool servers of `corral.runner`.

An agent may save the command of each MCP server with its session. Releases 0.3 to 0.8 named these
modules in that command.
"""
