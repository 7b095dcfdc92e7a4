"""Corral's own check: run a project's `check` command on a commit, and keep the result.

The code under test is hostile. It gets less than the agent had, and only the runner writes results.

    outcomes      what a run finds: passed, failed, or not run
"""
