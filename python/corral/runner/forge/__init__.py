"""Let an agent push and open pull requests, with a token that it never holds.

A *forge* is GitHub, GitLab or Gitea. The agent's sandbox reaches it only through a proxy outside
the sandbox, which adds the token. A *route* tells that proxy the repository, the token, and which
branches the conversation may push. Start at `conversations`, which builds a route.

Setup:

    remotes, tokens     find a project's forge and repository, and keep its token from the agent
    identity            the id by which the bridge knows a repository
    routes              the rules for branch names, and hiding the token
    writer_access       the words for a token that cannot tell writers; `writer_check_main` asks

In the proxy, which starts at `proxy_main`:

    git_proxy           serves `git fetch` and `git push`, and `lfs_proxy` serves `git lfs pull`
    git_server          sends their requests to the server, with the token
    pushes              parses a push, and decides whether it is allowed
    ancestry            proves from a push's own data that it only adds commits
    rewrites            refuses any other push that would lose somebody else's change, which
                        `lost_changes` looks for in a `scratch_repository`, with `line_marks`
    follow_ups          the stricter rules for the push of a follow-up turn, or of a task by label
    command_handlers    serves `cowboy pr` and `cowboy issue`; `command_requests` and `references`
                        parse their input
    pull_opening        opens a pull request at most once, after `targets` has checked its base
    own_texts           tells whether a person has edited its title or description
    stacks              finds out whether a stacked pull request's work has reached the main branch
    pull_reports        prints a pull request or issue, with `discussions` for its comments
    screening           decides whose text a task may read, by the time in `hand_overs`
    quoting             marks other people's text; `visible_text` and `markdown_blocks` remove
                        its hidden parts

Files that the proxy writes and the runner reads:

    journal             each push and pull request of a conversation
    home_branches       the branches and commits that a home has pushed
    sightings           the pull requests and comments that a request has read

In the runner:

    push_reports        ends each message with a line about its pushes, worded by `push_texts`
    issue_results       names an issue task's pull request among its results' facts
    pull_search         asks the forge for it if no result has, through `pull_search_main`
    lookups             asks it for the line about pushes, through the child process `lookup_main`

A pull request's state takes the same path for every reader, including `runner.follow`:
`fact_readers` calls the `api`, which returns `facts`. `status` makes one status of them, and
`status_texts` words it. `named_json` stores it.
"""
