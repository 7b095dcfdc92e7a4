"""The files that a reply may attach."""
