"""Follow the pull requests that Corral has opened, until they end. Start at `follower`."""
