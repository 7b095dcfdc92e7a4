"""Admit the tasks that an agent starts by itself, each in the commit that moves its cursor.

    late          admits such a task as a job
    pull_events   admits a pull request's event as a turn or a notice

A label's event is admitted by `issues.label_events`.
"""
