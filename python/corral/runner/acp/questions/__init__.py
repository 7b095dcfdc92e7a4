"""An agent's permission requests and forms, and people's answers."""
