"""cowboy: delivers inbox entries to an agent and adds its replies to the outbox."""
