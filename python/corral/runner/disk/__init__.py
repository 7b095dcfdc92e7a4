"""End the work that fills the disk, before the stores on it fail."""
