"""Run git, and read a project's source or a clone with it.

git               runs git contained, with `git_settings` and without the `config_hooks`
repository        reads a project's source
working_tree      reads a repository that an agent works in
history           answers questions about commits
fetching          fetches a branch into a clone that no agent has had yet
unfinished        finds the work that exists only in a clone
other_work        finds the work that a comparison of the files does not show
pushed_branches   remembers where a removed clone's work was pushed
"""
