"""Follow a job's task while it runs, and while it waits for an answer. Start at `poll`.

poll        reads the task's state; `subscription` wakes it early
progress    shows the running task in the room, worded with `steps`
questions   decides whether the task asks a new question
controls    runs cancellations, answers, questions, progress and pins
"""
