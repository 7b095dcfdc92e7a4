"""`cowboy doctor`: collect facts about an agent, then check them."""
