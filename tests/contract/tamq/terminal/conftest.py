"""Fixtures for the terminal tests: private servers and programs, stopped by pid."""

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from corral.tamq.terminal import open_terminal
from corral.tamq.terminal.attach import resolve_pane
from corral.tamq.terminal.base import Injection, Terminal, Wake
from corral.tamq.terminal.injector import _Attempt
from corral.tamq.terminal.profiles import BUILT_IN
from corral.tamq.terminal.text import Paste
from tests.contract.tamq.terminal.panes import Agent, Tmux

StartTmux = Callable[..., Tmux]


@pytest.fixture
def start_tmux(tmp_path: Path) -> Iterator[StartTmux]:
    started: list[Tmux] = []

    def start(command: str, **size: int) -> Tmux:
        started.append(Tmux(tmp_path, command, **size))
        return started[-1]

    yield start
    for one in started:
        one.close()


def start_agent_from_shell(start_tmux: StartTmux, folder: Path) -> Tmux:
    tmux = start_tmux("exec bash --norc")
    tmux.see("bash")
    tmux.enter(Agent(folder, "claude-code").command.removeprefix("exec "))
    tmux.see("? for shortcuts")
    return tmux


class Woken:
    """An imitated agent in a pane, seen to be ready, and the terminal that the queue has of it."""

    def __init__(self, tmux: Tmux, agent: Agent, terminal: Terminal) -> None:
        self.tmux, self.agent, self.terminal = tmux, agent, terminal

    async def inject_with(self, wake: Wake, meanwhile: Callable[[], object]) -> Injection:
        """`meanwhile` happens, whole, when the text was seen and Enter is yet to come."""
        submit = _Attempt._submit

        async def later(attempt: _Attempt, paste: Paste) -> Injection:
            await asyncio.to_thread(meanwhile)
            return await submit(attempt, paste)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(_Attempt, "_submit", later)
            return await self.terminal.inject(wake)


@pytest.fixture
def start_agent(start_tmux: StartTmux, tmp_path: Path) -> Callable[..., object]:
    async def start(look: str, *options: str, **size: int) -> Woken:
        agent = Agent(tmp_path, look, *options)
        tmux = start_tmux(agent.command, **size)
        tmux.see("? for shortcuts")
        address = await resolve_pane(tmux.socket, tmux.pane)
        return Woken(tmux, agent, open_terminal(address, BUILT_IN[look]))

    return start
