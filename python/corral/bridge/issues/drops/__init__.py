"""`!drop`: stop an issue's tasks, send their unpushed work to their chats, and delete their clones.

    command   runs the steps, and words the reply
    choice    chooses the tasks that a drop means, and stops them
    work      asks a runner for a conversation's work, and has it delete the clones
    posts     posts that work

Only the choice and the reply are stored, in `ledger.issue_tasks.drops`. After a kill, the runner is
asked again. Unchanged work has the same transaction ids, so it is not posted twice.
"""
