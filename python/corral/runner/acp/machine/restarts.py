"""Decide whether a request gets a new process instead of the warm one."""

from typing import NamedTuple

from corral.runner.acp.machine.state import State, Uncollected


class Changes(NamedTuple):
    """What has happened to a warm process and its surroundings."""

    has_died: bool = False
    has_lost_directory: bool = False  # it was replaced, or its rights have changed
    has_terminal_messages: bool = False  # in its session, which it does not know
    has_lost_server: bool = False  # a stop has ended one of the agent's own processes
    has_new_settings: bool = False  # another sandbox, script, variable, token or MCP server


def needs_scan(state: State, changes: Changes) -> bool:
    """Whether `is_due` depends on the processes. Reading them is slow."""
    if state.has_background_work:
        return True
    return changes.has_terminal_messages or _may_be_broken(state, changes)


def is_due(state: State, changes: Changes) -> bool:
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


def _may_be_broken(state: State, changes: Changes) -> bool:
    return state.failure_count > 0 or (changes.has_lost_server and state.traits.can_restore)
