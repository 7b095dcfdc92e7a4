"""The sending of a job."""
