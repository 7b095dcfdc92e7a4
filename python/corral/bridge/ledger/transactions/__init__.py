"""Store a Matrix transaction as jobs, controls and notices, in one commit. Start at `admission`.

    1. snapshot         the ledger's state that bears on the transaction
    2. admission_plan   decides what to store, without I/O
    3. admission        stores it, or starts again if that state has changed
    4. audit            logs each decision

`conversations` links events to agents, and applies room commands. `stops` and `pull_stops` apply
the stops among them. `answers` reads what the approval rule needs.
"""
