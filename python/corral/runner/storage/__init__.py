"""What the runner keeps on disk for conversations and turns."""
