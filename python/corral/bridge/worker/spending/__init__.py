"""End or pause a job whose budget is used up. `ledger.spending` keeps the count.

budget_check   before the job is sent
budget_stops   after its task was cancelled for the budget
"""
