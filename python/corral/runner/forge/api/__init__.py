"""The few calls that Corral makes to a forge's API. Start at `forges.open_forge`."""
