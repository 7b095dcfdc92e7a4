"""What an operator's commands and monitoring read and change in the ledger.

admin      lists, resolves and cancels jobs; `explanations` words their states
listing    lists requests for `corral messages`; `room_names` adds their rooms' names
metrics    the jobs' metrics
declared   the users that `create-users` made, and the notices of removed agents
offers     queues a hand-off's offer
"""
