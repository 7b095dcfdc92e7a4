"""`corral backup` and `corral restore` on a stub host."""
