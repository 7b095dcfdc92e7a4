"""The bridge's A2A client against real agents and injected faults."""
