"""Recognise the commands that need more than `core.chat.grammar` to be understood.

typos              corrects a command as a phone types it, and answers a near miss
retries            `!retry`, which reads the request from its room again
task_messages      `!stop all`, and a stop in reply to an issue task or a pull request
offers             `accept` and `decline`, in reply to a hand-off's offer
unclear_messages   finds out why a message cannot run as it is written
"""
