"""Carry a sandbox's fetches and pushes to the server, and refuse what it may not push.

git_proxy    serves `git fetch` and `git push`, and `lfs_proxy` serves `git lfs pull`
git_server   sends their requests to the server, with the token
pushes       parses a push, and decides whether it is allowed
ancestry     proves from a push's own data that it only adds commits
rewrites     refuses any other push that would lose somebody else's change, which `lost_changes`
             looks for in a `scratch_repository`, with `line_marks`
follow_ups   the stricter rules for the push of a follow-up turn, or of a task by label
"""
