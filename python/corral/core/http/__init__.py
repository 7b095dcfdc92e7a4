"""What the services' HTTP servers and status commands share."""
