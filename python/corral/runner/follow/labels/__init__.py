"""Notice issues that writers hand over with a project's `issue_label`.

    poller      decides when to poll, stores what is known, and sends the events
    poll_main   reads the forge in a child process
    rules       what is known of a label, and the events that a change causes

The bridge makes the task. An event's id is derived from the forge's record of the labelling, and
the bridge takes each id once. So an event is sent before it is recorded, and a kill repeats it.
"""
