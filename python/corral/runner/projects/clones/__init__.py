"""The making of clones."""
