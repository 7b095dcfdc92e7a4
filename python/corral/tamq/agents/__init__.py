"""Integration with coding agents: the MCP server and the configuration that each agent needs."""
