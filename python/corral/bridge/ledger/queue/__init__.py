"""The queue of jobs. A job is one request to an agent, or one result to post.

jobs                the rows of jobs and their controls; `kinds` stores the kind of a message
lease               a claimed job, and the fenced transitions that change it
unprompted          admits a job that no Matrix event started
automatic_retries   the jobs that retry a failed request without its sender
dependents          the messages that were queued behind unfinished work
steering            `!now`, which marks a message for a running turn
waits               finds what the open jobs wait for
"""
