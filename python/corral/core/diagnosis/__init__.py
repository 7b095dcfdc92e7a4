"""What the services report to the doctor, the message list and the console."""
