"""The stored state of issue tasks. `bridge.issues` has their path.

issues           a task's row and its states
issue_commands   an `!issue` whose tasks are not yet accepted
issue_runs       what a task may wait for, and how many run at once
pull_checks      what is known about a pull request that no result has named
issue_texts      the wording of those states
"""
