"""Notice that a clone's pushed branch was merged or deleted, and go on from the new base."""
