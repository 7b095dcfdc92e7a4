"""Run agents as ordinary Matrix accounts: credentials, and events from `/sync`."""
