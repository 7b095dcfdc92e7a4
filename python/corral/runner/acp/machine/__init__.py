"""The state machine of one conversation with an ACP agent.

It decides what prompts, stops and background work do to each other. It has no I/O, clock or
asyncio: `transitions.apply_event` takes an event, changes the state, and returns effects, which
`acp.driver` performs. README.md has the steps of a cancel and of a stop.

Read the data first:

    state        the phases of the request and of the agent, and the questions that rules ask
    items        one piece of work: a command, subagent, timer, goal or own turn
    inventory    the list of all such work; `endings` has what has ended unnoticed
    events       what can happen; `snapshot` has the time and facts that come with each
    effects      what the machine can ask for

Then the rules, which `transitions.RULES` maps to their events:

    prompts                       a request, from its acceptance to its result
    updates, signs, commands      the agent's messages and processes, which become items
    work, process_trees           what those three share
    own_turns                     turns without a request, and reports on ended work
    cancels, stops, stop_notes    stopping a request or background work, and telling the model
    caps                          which task pays, and the stop at its cost cap
    waits, restarts, closing      the time between turns, a new process, and the agent's end

Terms:

    request      a person's message, or a schedule's or webhook's run
    prompt       one `session/prompt` to the agent
    task         a request together with its retries and the work that they have started
    own turn     a turn that the agent starts without a prompt, as when a command has ended
    late output  what the agent writes outside a request, which is posted as a message of its own
    report       a prompt of the runner's own, which tells the agent that background work has ended
    sign         what only the agent can say: that a turn, subagent, timer or goal starts or ends
    adapter      the process that speaks ACP; the agent's *program*, such as `claude`, is behind it
"""
