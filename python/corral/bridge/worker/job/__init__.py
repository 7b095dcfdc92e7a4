"""What a job's steps share."""
