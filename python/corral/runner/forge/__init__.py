"""Let an agent push and open pull requests, with a token that it never holds.

A *forge* is GitHub, GitLab or Gitea. The agent's sandbox reaches it only through a proxy outside
the sandbox, which adds the token. A *route* tells that proxy the repository, the token, and which
branches the conversation may push. Start at `conversations`, which builds a route.

In the proxy, which starts at `proxy_main`:

    pushing    serves git, and decides which pushes are allowed
    commands   serves `cowboy pr` and `cowboy issue`
    reading    screens and marks other people's text

In the runner:

    setup          finds a project's forge, repository and token
    push_reports   ends each message with a line about its pushes
    reporting      asks the forge for that line, and for an issue task's pull request
    branch_prefixes renames an unpushed branch after its project's `branch_prefix`
    child_calls    asks it through a child process, which reads a request of `child_messages`

In both:

    routes     the rules for branch names, and hiding the token
    records    the files that the two share
    api        calls the forge, and returns `facts` in the same terms for each kind
    comments   writes Corral's own comments
    statuses   makes one status of a pull request's facts
"""
