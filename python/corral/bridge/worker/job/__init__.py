"""What every step of a claimed job can use. Start at `context`.

context         the job's lease, clients and policy
homeserver      room state, downloads and typing indicators
chats           describes the job's chat to its agent
preflight       the checks and downloads before the agent is called
timeouts        how long the job may take; `waits` records that it waits for its agent
cancellations   cancels the task of a job that the bridge has given up
ringing         decides whether its result may notify its person
"""
