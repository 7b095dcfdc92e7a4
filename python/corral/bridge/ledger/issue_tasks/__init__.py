"""The stored state of issue tasks. `bridge.issues` has their path.

issues           a task's row and its states
issue_commands   an `!issue` whose tasks are not yet accepted
drops            a `!drop` that has no reply yet
issue_runs       what a task may wait for, and how many run at once
blockers         a task's wait for other issues, and other agents' work on its own
queue_pauses     a shared fault, for which an agent's or a project's tasks wait
backlogs         the tasks that share a summary, and whether they are idle
pull_checks      what is known about a pull request that no result has named
forge_facts      what the forge has last said about a task's pull request and issue
comments         the record of an issue's comment on its forge
states           the one state that follows from all of these
overview         reads that state's facts, for a set of tasks
issue_texts      the wording of those states
blocker_texts    the wording of a wait for blockers
pause_texts      the wording of the queue's pauses
"""
