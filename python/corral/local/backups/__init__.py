"""Back up and restore the folder of a `corral up`, with the procedure of `corral.backup`."""
