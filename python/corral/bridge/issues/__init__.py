"""Issue tasks: an agent works on a forge's issue, which `!issue` or a label has handed over.

A task is a row in `ledger.issue_tasks`, and gets a job only when its agent has room. Its path is:

    1. command        runs `!issue`, as parsed by `arguments` and `references`, and accepts a task
                      for each issue, in the project that `placement` finds, through `acceptance`
       label_events   accepts a task by label, for the person and chat that `label_owners` finds
       blocker_watch  releases a task that waits for other issues
    2. scheduler      gives a waiting task its job
    3. endings        settles a task that has no open job, and tells its owner (`chat_notices`)
       pauses         makes tasks wait while their starts would do no work, by `pause_rules`
    4. pull_search    has the forge asked for a pull request that no result has named
       forge_watch    keeps what the forge says about its pull request and issue in the ledger
    5. summaries      sends the one summary of a backlog, when `summary_rules` allow it

`fallback` moves waiting tasks to another agent. `terms` asks a runner for a chat's model and mode.
`looks` asks it about issues on the forge. `drops` runs `!drop`.
`comments` tells each issue how its task stands.
`lists` words `!issues` and the summary, and `details` words `!issues 12`. They share `rows`.
The job runs like any other, with the additions in `worker.issue_tasks`, `worker.issue_setbacks` and
`worker.issue_pauses`.
"""
