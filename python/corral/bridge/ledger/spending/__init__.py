"""The ledger's budgets and costs."""
