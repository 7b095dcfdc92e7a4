"""Issue tasks: conversations in which the agent does one issue, and opens its pull request.

    check_hints  which `!issue` says how to set a check
    cycles       whether an issue's blockers lead to a cycle
    facts        what the forge says about an issue, and whether its task may start
    lookup_main  the child process that asks the forge
    setbacks     the shared cause for which a start has failed
    tasks        the bridge's queries, and a task's conversation and start
    texts        Corral's prompt and replies

No text of an issue passes through here to the model, which reads it with `cowboy issue show`.
"""
