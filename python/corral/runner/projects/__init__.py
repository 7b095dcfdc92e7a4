"""Where a conversation works: projects, their clones, and the files that it may send."""
