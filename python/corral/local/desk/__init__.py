"""What `corral handoff` and `corral resume` need at the owner's terminal."""
