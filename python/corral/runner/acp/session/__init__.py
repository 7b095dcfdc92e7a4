"""An agent's session: opening it, its settings, its usage and its slash commands."""
