"""Handle the tasks that an agent starts by itself, which `ledger.late_tasks` stores.

late_output   watches the agents for them
follow_ups    decides whether a pull request's event is a notice or a turn, or waits
own_turns     ends the owner's background work afterwards, if it may not go on
"""
