"""The runner: a separate process that starts an agent's runs and verifies their exit."""
