"""What an agent is doing in one conversation, inside and outside its prompts."""
