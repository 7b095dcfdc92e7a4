"""Decide whether a request gets a new process instead of the warm one."""

from typing import NamedTuple

from corral.runner.acp.machine.state import State, Uncollected


class ProcessChanges(NamedTuple):
    """What has happened to a running agent process and its surroundings since its last request."""

    has_died: bool = False
    has_lost_directory: bool = False  # it was replaced, or its rights have changed
    has_terminal_messages: bool = False  # in its session, which it does not know
    has_lost_server: bool = False  # a stop has ended one of the agent's own processes
    has_new_settings: bool = False  # another sandbox, script, variable, token or MCP server


def needs_scan(state: State, changes: ProcessChanges) -> bool:
    """Whether `needs_restart` depends on the agent's processes. Reading them is slow."""
    if state.has_background_work:
        return True
    return changes.has_terminal_messages or _may_be_broken(state, changes)


def needs_restart(state: State, changes: ProcessChanges) -> bool:
    """Whether the next request must get a new agent process instead of the running one."""
    if changes.has_died or changes.has_lost_directory:
        return True
    if state.has_open_work or isinstance(state.request.phase, Uncollected):
        return False  # the rest is not worth losing a result
    has_work = bool(state.inventory.lasting)
    if _may_be_broken(state, changes):
        return not has_work
    if changes.has_terminal_messages and not has_work:
        return True
    return changes.has_new_settings


def _may_be_broken(state: State, changes: ProcessChanges) -> bool:
    """Whether the last request has failed, or a stop has ended a server that the agent needs."""
    if state.failure_count > 0:
        return True
    return changes.has_lost_server and state.traits.can_restore
