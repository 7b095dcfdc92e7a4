"""The four stages through which `intake.pipeline` takes a message.

    1. recipients   address: which agents it is meant for
    2. access       authorise: whether it may reach them
    3. intents      interpret: what it asks of them
    4. prompts      compose: what they get

`facts` reads the room first, so the first three stages need no I/O.
`answers` recognises a reply that only fits a question, and `thread_gaps` a thread with messages
that the agent does not get. `loops` stops an agent and a bot from answering each other for ever.
"""
