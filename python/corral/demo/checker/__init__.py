"""Check the record of a run against the guarantees."""
