"""Find the agents that cannot work because of their ledgers, and let the others run."""

import asyncio
import shlex
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from corral.core.control_socket import ask
from corral.core.errors import CorralError, GuardError, StorageError
from corral.core.text import printable
from corral.local import hints
from corral.local.notes import print_warning
from corral.local.servers import wait
from corral.local.stack.cowboy import CONTROL_TIMEOUT_S, DAEMON, READY_TIMEOUT_S, AgentStack
from corral.local.stack.crash_loops import read_tail

REFUSALS: Final = (StorageError.exit_code, GuardError.exit_code)
REFUSALS_MIN: Final = 2
ERROR_LINES: Final = 2  # a message and its hint
STORAGE_STATES: Final = ("storage_failed", "storage_full")
REDIS_LOSSES: Final = ("incarnation_began", "redis_rolled_back")


def stop_refusing_daemons(stack: AgentStack, *, has_other_agents: bool) -> None:
    """Let the start go on without a daemon that cannot open its ledger, unless it is the last."""
    supervisor = stack.supervisor
    daemons = _name_daemons(stack)

    async def is_decided(agent: str) -> bool:
        name = daemons[agent]
        exits = [event.code for event in supervisor.timeline if event.process == name]
        others = [supervisor.services[other] for other in daemons.values() if other != name]
        is_last = not has_other_agents and not any(other.wanted for other in others)
        if not is_last and sum(code in REFUSALS for code in exits) >= REFUSALS_MIN:
            await supervisor.stop(name)
            return True
        return await stack.is_daemon_ready(agent)

    for agent, name in daemons.items():
        supervisor.services[name].ready = partial(is_decided, agent)


def explain_stopped(stack: AgentStack, directory: Path) -> dict[str, str]:
    """Return the cause and the next step for each agent whose daemon the start has given up."""
    problems = {}
    for agent, name in _name_daemons(stack).items():
        service = stack.supervisor.services[name]
        if service.starts and not service.wanted:
            problems[agent] = (
                f"The agent {agent} is stopped, because it cannot use its ledger:\n"
                f"{read_tail(stack.supervisor.log_file(name), ERROR_LINES)}\n"
                f"  Next step: {hints.explain_restore(directory, hints.LEDGER_RUNBOOK)}"
            )
    return problems


async def check_running(stack: AgentStack, directory: Path) -> dict[str, str]:
    """Like `explain_stopped`, for the daemons that run. Warn if Redis has lost their data."""
    problems = {}
    for agent, name in _name_daemons(stack).items():
        if not stack.supervisor.services[name].wanted:
            continue
        socket = stack.topology.control_socket(agent)
        with suppress(wait.WaitTimeoutError):
            await wait.until_async(partial(_has_tried_redis, socket), READY_TIMEOUT_S, name)
        if problem := await explain_blocked(agent, socket, directory):
            problems[agent] = problem
        await _warn_of_lost_data(agent, socket)
    return problems


async def explain_blocked(agent: str, socket: Path, directory: Path) -> str:
    """Return "" unless a running daemon reports that its ledger keeps it from working."""
    ledger = socket.parents[2] / "state" / agent / "ledger.db"
    for source in (await _query(socket, "status")).get("sources", ()):
        if source["state"] in STORAGE_STATES:
            return (
                f"The agent {agent} cannot use its ledger: {printable(source['reason'])}\n"
                f"  Next step: check the disk; if the file is damaged, see {hints.LEDGER_RUNBOOK}"
            )
        if source["state"] == "blocked":
            environment = shlex.quote(str(directory / "env"))
            return (
                f"The agent {agent} is blocked, because {ledger} was lost, emptied or replaced.\n"
                f"  Next step: {hints.explain_restore(directory, hints.LEDGER_RUNBOOK)}\n"
                "  To continue with this ledger, which can repeat unanswered requests: "
                f"source {environment}; {hints.program('cowboy')} adopt {agent}"
            )
    return ""


async def _has_tried_redis(socket: Path) -> bool:
    sources = (await _query(socket, "status")).get("sources", ())
    waiting = [source for source in sources if source["state"] == "disconnected"]
    return bool(sources) and all(source["error_code"] for source in waiting)


async def _warn_of_lost_data(agent: str, socket: Path) -> None:
    for alert in (await _query(socket, "alerts")).get("alerts", ()):
        if alert["text"].startswith(REDIS_LOSSES):
            text = f"agent {agent}: {alert['text']} ({alert['hint']})"
            print_warning(text)
            return


async def _query(socket: Path, operation: str) -> Mapping[str, Any]:
    """Return nothing if the daemon does not respond."""
    with suppress(CorralError):
        return await asyncio.to_thread(ask, socket, {"op": operation}, CONTROL_TIMEOUT_S)
    return {}


def _name_daemons(stack: AgentStack) -> dict[str, str]:
    return dict(zip(stack.agents, stack.name_processes(DAEMON), strict=True))
