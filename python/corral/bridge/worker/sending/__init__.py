"""Send a job to its agent at most once. Start at `submit`.

submit     makes the call, and recovers one whose outcome is unknown
merge      adds the messages that the sender wrote while the job waited
blocking   waits for an agent that does its work inside the call
steering   hands queued messages to a turn that is already running
"""
