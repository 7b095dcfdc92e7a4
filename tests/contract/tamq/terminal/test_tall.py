"""Inject text taller than the screen into a program whose prompt then scrolls out of view."""

from collections.abc import Awaitable, Callable

from corral.tamq.terminal.base import Outcome, Ready
from tests.contract.tamq.terminal.conftest import Woken
from tests.contract.tamq.terminal.panes import envelope, wake

StartAgent = Callable[..., Awaitable[Woken]]
BODY = "\n".join(f"line {n}" for n in range(30))


async def test_a_tall_paste_is_submitted_when_only_its_end_shows(start_agent: StartAgent) -> None:
    woken = await start_agent("codex", "--scrolls", height=12)
    injection = await woken.terminal.inject(wake(BODY))
    assert (injection.outcome, injection.reason) == (Outcome.INJECTED, "drained")
    assert injection.enters == 1
    assert woken.agent.submitted == [envelope(BODY)]


async def test_an_enter_that_does_nothing_is_not_repeated_within_an_attempt(
    start_agent: StartAgent,
) -> None:
    """What is seen afterwards could be what the program shows of a text that it took."""
    woken = await start_agent("codex", "--scrolls", "--swallow", "1", height=12)
    injection = await woken.terminal.inject(wake(BODY))
    assert (injection.outcome, injection.reason) == (Outcome.UNKNOWN, "not_seen_to_drain")
    assert (injection.typed, injection.enters) == (True, 1)
    waits = await woken.terminal.readiness(wake(BODY, 2, 1))
    assert (waits.state, waits.reason, waits.pasted) == (Ready.READY, "pasted", True)
    again = await woken.terminal.inject(wake(BODY, 2, 1))
    assert (again.outcome, again.reason) == (Outcome.INJECTED, "drained")
    assert woken.agent.submitted == [envelope(BODY)]


async def test_a_tall_paste_followed_by_a_draft_is_not_submitted(
    start_agent: StartAgent,
) -> None:
    woken = await start_agent("codex", "--scrolls", "--swallow", "1", height=12)
    await woken.terminal.inject(wake(BODY))
    woken.tmux.type("and I")
    woken.tmux.see("and I")
    waits = await woken.terminal.readiness(wake(BODY, 2, 1))
    assert (waits.state, waits.reason) == (Ready.BUSY, "no_composer")
    assert woken.agent.submitted == []
