"""Tell a bridge what the forge says about its issue tasks, and signal when that changes.

`core.wire.forge_facts` has the protocol. A *watch* is one client's latest query about one project.

    watcher     answers queries, keeps their watches, and sends each at most one signal
    states      polls for what no record has: whether issues and unfollowed pull requests are open
    poll_main   reads those in a child process; `messages` has its input and output
"""
