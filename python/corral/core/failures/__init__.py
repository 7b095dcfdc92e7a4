"""Why a run failed, and what cures it. Only the standard library, for the chat agent."""
