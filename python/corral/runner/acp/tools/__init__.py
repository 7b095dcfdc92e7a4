"""The tools that an agent is offered, and the description of its calls."""
