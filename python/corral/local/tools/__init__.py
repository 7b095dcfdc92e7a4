"""Show the user's tools in a sandbox, and report what it hides from its agent."""
