"""The bridge: turns mentions in Matrix rooms into A2A tasks, through a durable ledger."""
