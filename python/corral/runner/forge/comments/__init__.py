"""Corral's own comments on a forge, for a project with `forge_comments`.

    texts          their wording, in which an agent's text has no effect
    posting        posts one at most once
    issue_orders   in the runner: serves the bridge's query, through the child `issue_main`
    pull_replies   in the proxy: `cowboy pr comment`

Each begins with one of `forge.comment_marks`.
`bridge.issues.comments` decides what an issue's comment says, and keeps its record.
"""
