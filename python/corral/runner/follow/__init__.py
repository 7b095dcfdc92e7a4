"""Follow the pull requests that Corral has opened, until they are merged or closed.

The runner polls the forge. When a check fails or a review arrives, it sends an event to the chat
that last pushed the pull request. The bridge posts that as a notice, or starts a follow-up turn in
which the agent fixes the problem.

Start at `follower`, which the rest of the runner calls. A pull request then takes this path:

    1. tracker        finds it in a conversation's journal of pushes, and makes its record
    2. poller         decides when to poll, within the token's `request_budget` and `quotas`
    3. poll_main      reads the forge in a child process; `poll_messages` has its input and output
    4. event_rules    compares the result with the record: nothing, a notice or a turn
    5. record_store   stores the record together with the event, and then sends the event
    6. turns          checks again when the turn's job arrives, and builds its prompt

`branch_moves` tells whether somebody else has moved the branch, and `poll_failures` who is told of
failing polls. `records` and `snapshots` define the stored data. `texts` and `overview` have the
wording. `labels` polls for issues that are handed over by a label, within the same budget.
So does `blocker_polls` for what blocks waiting tasks, through its child `blockers_main`.
`activity` says which pull requests are in use.
`merge_orders` compares the pull requests on one base with each other.
`watches` tells a bridge the `pull_facts` of its issue tasks, and whether their issues are open.
`writer_checks` finds the projects whose forge does not say who may write.

In a project with a check, `checking` runs Corral's own: `pull_checks` on each pull request, where
it becomes one more check in step 3, and `base_checks` on the base of a backlog.

These terms are used throughout:

- A *record* is what Corral stores about one pull request, and a *snapshot* is the part of it that
  the last poll read from the forge.
- A *condition* is something that is true of a pull request, written as `failed:COMMIT` or
  `review:ID`. An *event* reports one or more conditions to the chat.
- A *writer* is a person who may write the repository.
- A notice *rings* if it notifies the person, instead of arriving silently.
- A *closed* pull request was not merged. It keeps its record, because somebody may reopen it.
- A pull request is *in use* while a request works on it. Its events wait until that ends.
"""
