"""What the daemon and the runner share: frames, messages, plans and names."""
