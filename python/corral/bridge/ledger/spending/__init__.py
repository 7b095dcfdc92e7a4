"""What has been used of the daily budgets.

budgets   reads the day's usage, and limits the notices about refusals
costs     charges what tasks cost outside their turns, and stops work that is over budget
"""
