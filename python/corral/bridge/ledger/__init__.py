"""The PostgreSQL ledger: admission, jobs, leases and locks. Its statements are in `bridge/sql`.

    transactions   stores a Matrix transaction as jobs, controls and notices
    late_tasks     admits what an agent has started by itself
    queue          the jobs, their leases, and what they wait for
    spending       daily budgets, and what tasks cost
    issue_tasks    the rows of `bridge.issues`
    schedules      schedules, and the commands that change them
    background     the conversations that may have background work
    operators      what an operator lists and changes

`database` connects to the server that `primary` finds, and migrates it. `restores` tells when it
was last restored. `leader_lock` elects the intake, and `worker_lock` shows that a worker is alive.
"""
