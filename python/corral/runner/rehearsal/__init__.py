"""Try a project's command, a commit and a push as an agent would, from the runner's plans alone."""
