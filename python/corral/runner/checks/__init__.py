"""Corral's own check: run a project's `check` command on a commit, and keep the result.

The code under test is hostile. It gets less than the agent had, and only the runner writes results.

A result for each tree:

    checker       returns the stored result, or else waits for a run and stores that
    queue         lets one run go at a time
    result_store  keeps the results
    texts         words them, and tells the model of the check

One run, which a rehearsal shares:

    runs          makes a clone, runs the command, and removes both. Start here
    repository    keeps, merges and checks out a home's commits
    inputs        adds the files that come from the project's original
    isolation     decides which paths, variables and hosts the run gets
    shell         starts the environment script and the command in the sandbox
    output        keeps and redacts the end of their output
    outcomes      what a run finds: passed, failed, or not run

The order in which a home's pull requests merge:

    order_watch   keeps one base's order current. Start here
    order_rules   chooses the order, and bisects a failure
    order_trials  does the merges and runs that the rules ask for
"""
