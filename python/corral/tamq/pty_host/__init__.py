"""`tamq run`: host a program on a pseudo-terminal that TAMQ can write to."""
