"""What an agent's model calls cost: the proxy counts them, and the runner prices them.

sources, countable    which of an agent's sources and runs can be counted
counting              one source's count; `run_count` is that of one exec run
meter, tally          which task a proxy charges, and a task's total from its journal
prices, rates         the price of a response; `lookup_main` asks genai-prices in a child
families              the listed models that resemble one without a price
usage, task_totals    a conversation's stored sums, also from the agent's own reports
task_costs, texts     what the producer and the chat are told
"""
