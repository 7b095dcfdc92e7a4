"""What an agent writes and does, during a prompt and between prompts."""
