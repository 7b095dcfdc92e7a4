"""Sort an agent's command processes into the items that they belong to."""

from collections.abc import Collection, Iterable

from corral.runner.acp.machine.items import Command
from corral.runner.supervision.process_table import Process, Table, list_ancestors

Tree = list[Process]  # one command's processes, oldest first


def assign_processes(items: Iterable[Command], commands: Table) -> list[Process]:
    """Give each known command its live processes, and return those that belong to none.

    `commands` is the table of the processes that the agent's commands have now.
    """
    left = list(commands.values())
    for item in items:
        own = {process.key for process in left if belongs_to(item, process, commands)}
        item.processes = own
        left = [process for process in left if process.key not in own]
    return left


def belongs_to(item: Command, process: Process, commands: Table) -> bool:
    """Whether a process or one of its ancestors is this command's, or is in its session."""
    lineage = (process, *list_ancestors(process, commands))
    return any(one.key in item.processes or one.session in item.sessions for one in lineage)


def group_trees(processes: Iterable[Process], agent_sessions: Collection[int]) -> list[Tree]:
    """Group processes into commands, oldest first.

    What a shell has left in its session is one command.
    """
    table = {process.pid: process for process in processes}
    trees: dict[int, Tree] = {}
    for process in sorted(table.values(), key=lambda one: (one.start_ticks, one.pid)):
        root = (process, *list_ancestors(process, table))[-1]
        name = root.pid if root.session in agent_sessions else root.session
        trees.setdefault(name, []).append(process)
    return list(trees.values())


def is_orphan(tree: Tree, agent_sessions: Collection[int]) -> bool:
    """Whether a command's shell has exited, so that no open tool call can be waiting for it."""
    first = tree[0]
    return first.session not in agent_sessions and first.session != first.pid


def is_daemon(tree: Tree) -> bool:
    """Whether a process that has outlived its call has also left that call's session."""
    return tree[0].session == tree[0].pid
