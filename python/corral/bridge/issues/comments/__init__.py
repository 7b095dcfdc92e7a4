"""The one comment that an issue gets on its forge, in a project with `forge_comments`.

    contents    says what a comment should have, for its task's state
    publisher   has a runner write each comment that differs from that

`ledger.issue_tasks.comments` has their records, and `runner.forge.comments` the runner's side.
"""
