"""The times at which schedules run, as people type and read them."""
