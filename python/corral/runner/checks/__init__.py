"""Corral's own check: run a project's `check` command on a commit, and keep the result.

The code under test is hostile. It gets less than the agent had, and only the runner writes results.

One run, which a rehearsal shares:

    runs          makes a clone, runs the command, and removes both. Start here
    repository    keeps, merges and checks out a home's commits
    inputs        adds the files that come from the project's original
    isolation     decides which paths, variables and hosts the run gets
    shell         starts the environment script and the command in the sandbox
    output        keeps and redacts the end of their output
    outcomes      what a run finds: passed, failed, or not run
"""
