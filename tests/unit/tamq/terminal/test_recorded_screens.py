"""Readiness on screens recorded from the agent versions in `tests.harness.agents.lab`.

A file in screens/ is named after its profile. Each screen starts with `=== NAME ROW COLUMN TITLE`.
Its rows are from `tmux capture-pane -e`, after a `|`, without colours and with ␛ for Escape.
"""

import contextlib
from dataclasses import replace
from pathlib import Path

import pytest

from corral.tamq.pty_host.emulator import Emulator
from corral.tamq.terminal.base import Wake
from corral.tamq.terminal.injector import Injector, Port, Snapshot
from corral.tamq.terminal.profiles import BUILT_IN
from corral.tamq.terminal.screen import from_rows
from corral.tamq.terminal.text import render, squeeze
from corral.tamq.terminal.view import read_screen, shows_collapsed
from tests.unit.tamq.terminal.test_injector import QuickClock

REASONS = {
    "idle": {"ready"},
    "quoting": {"ready"},  # a message and an answer both say "esc to interrupt"
    "draft": {"draft"},
    "paste": {"draft"},
    "thinking": {"working"},
    "streaming": {"working"},
    "permission": {"dialog"},
    "question": {"dialog"},
    "menu": {"dialog"},
    "shell": {"draft", "dialog", "no_composer"},  # the composer would run the text as a command
}
BODIES = {
    "short": "hello",
    "501": ("word " * 101)[:501],
    "lines": "\n".join(f"row {number}" for number in range(30)),
}
RECORDINGS = {
    f"{file.stem}:{block.split()[0]}": block
    for file in sorted(Path(__file__).with_name("screens").iterdir())
    for block in file.read_text(encoding="utf-8").split("=== ")[1:]
}


def recorded(name, old="", new=""):
    """Return the screen, with `old` replaced by `new`, and its profile."""
    assert old in RECORDINGS[name]
    head, *rows = RECORDINGS[name].replace(old, new).replace("␛", "\x1b").splitlines()
    _, row, column, title = head.split(" ", 3)
    screen = from_rows((row[1:] for row in rows), int(row), int(column), title=title)
    return screen, BUILT_IN[name.split(":")[0].split(".")[0]]


def wake_of(name):
    return Wake("1-" + "0123456789abcdef" * 2, 1, "local", BODIES[name.rpartition("-")[2]])


@pytest.mark.parametrize("name", RECORDINGS)
def test_the_reason_with_and_without_the_title(name):
    screen, profile = recorded(name)
    expected = REASONS[name.split(":")[1].split("-")[0]]
    assert read_screen(screen, profile).reason in expected
    assert read_screen(replace(screen, title=""), profile).reason in expected


@pytest.mark.parametrize("name", [name for name in RECORDINGS if ":paste" in name])
def test_our_paste_is_recognised_unless_text_follows_it(name):
    def is_ours(screen, profile):
        view, paste = read_screen(screen, profile), render(wake_of(name))
        return view.shows(paste) or shows_collapsed(view, paste, profile)

    assert is_ours(*recorded(name))
    assert not is_ours(*recorded(name, "]", "]x"))


@pytest.mark.parametrize("name", ["claude-code:paste-501", "codex:paste-501"])
@pytest.mark.parametrize(
    ("sent", "drawn", "known"),
    [
        ("👨\u200d👩\u200d👧\u200d👦", "👨\u200d👩\u200d👧", True),
        ("👨\u200d👩\u200d👧\u200d👦 é", "👨👩é👧", True),
        ("👍🏽 ok", "👍 k", True),
        ("👍🏽 ok", "👍🏽 ok, and a person's own sentence", False),
        ("ok", "ok 👧", True),  # left over from an earlier message
        ("ok", "k", False),
        ("ok", "ko", False),
    ],
)
def test_only_characters_of_disputed_width_excuse_a_garbled_paste(name, sent, drawn, known):
    paste = render(replace(wake_of(name), body=f"{BODIES['501']} {sent}"))
    view = read_screen(*recorded(name, "[end of", f"{drawn} [end of"))
    assert view.shows(paste) is known
    assert not replace(view, texts=(f"{view.texts[0]}x",)).shows(paste)
    assert not replace(view, texts=(f"x{squeeze(paste.text)}",)).shows(paste)


def test_a_paste_is_recognised_in_a_pane_too_low_for_the_prompt():
    screen, profile = recorded("gemini.truecolor:paste-short")
    cut = read_screen(screen, profile).rows.start + 1
    low = replace(screen, lines=screen.lines[cut:], row=screen.row - cut)
    assert read_screen(low, profile).overflows(render(wake_of("paste-short")))


@pytest.mark.parametrize("name", [name for name in RECORDINGS if ":quoting" in name])
@pytest.mark.parametrize(
    "text",
    [
        "esc interrupt", "· esc to interrupt", "✻ Pondering…", "⠸ Thinking... (esc to cancel, 1s)",
        "› 1. Yes", "❯ 1. Yes", "Do you want to proceed?", "Press enter to confirm", "─" * 40,
        "△ Permission required", "> quoted",
    ],
)  # fmt: skip
def test_the_transcript_never_decides(name, text):
    assert read_screen(*recorded(name, "Working (3s • esc to interrupt)", text)).reason == "ready"


def test_a_codex_answer_that_copies_the_status_line_is_transcript():
    copied = "␛[2m• ␛[mWorking (3s • esc to interrupt)"
    screen, profile = recorded("codex:idle", "|\n|──", f"|{copied}\n|──")
    assert read_screen(screen, profile).reason == "ready"


@pytest.mark.parametrize(
    ("agent", "title"), [("codex", "⠋ a | b"), ("claude-code", "◐ Task"), ("gemini", "✦  Working…")]
)
def test_the_title_alone_makes_a_wake_wait(agent, title):
    emulator = Emulator(80, 24)
    for byte in f"\x1b]0;old\x07\x1b]2;{title}\x1b\\".encode():
        emulator.feed(bytes([byte]))
    screen, profile = recorded(f"{agent}:idle")
    view = read_screen(replace(screen, title=emulator.screen().title), profile)
    assert view.reason == "working"
    assert "title_busy" in view.evidence


def test_a_draft_that_reads_like_the_placeholder_is_a_draft():
    screen, profile = recorded("opencode:idle")
    assert read_screen(replace(screen, column=48), profile).reason == "draft"


class TurnStartsAfterPaste(Port):
    def __init__(self):
        self.screen, self.profile = recorded("codex:idle")

    async def sight(self):
        return Snapshot(screen=self.screen)

    async def paste(self, paste, *, bracketed):
        self.screen = replace(recorded("codex:paste-501")[0], title="⠋ shop")

    async def enter(self):
        pytest.fail("Enter would cut the answer off")

    def exclusive(self):
        return contextlib.nullcontext()


class TurnShowsLate(TurnStartsAfterPaste):
    """After Enter, Codex looks idle for three readings."""

    coming = iter(())

    async def sight(self):
        self.screen = next(self.coming, self.screen)
        return await super().sight()

    async def paste(self, paste, *, bracketed):
        self.screen = recorded("codex:paste-501")[0]

    async def enter(self):
        self.coming = (recorded(f"codex:{name}")[0] for name in ["idle"] * 3 + ["thinking"])


async def test_the_next_wake_waits_for_the_turn_that_the_last_one_started(monkeypatch):
    monkeypatch.setattr("corral.tamq.terminal.injector.TURN_START_MAX_MS", 60_000)
    port = TurnShowsLate()
    injector = Injector(port, port.profile)
    assert (await injector.inject(wake_of("paste-501"))).outcome == "injected"
    assert (await injector.readiness(wake_of("paste-short"))).reason == "working"


class StartScreenStays(TurnStartsAfterPaste):
    """After Enter, opencode shows its empty start screen until it has created a conversation."""

    def __init__(self):
        self.screen, self.profile = recorded("opencode:idle")

    async def paste(self, paste, *, bracketed):
        self.screen = recorded("opencode:paste-501")[0]

    async def enter(self):
        self.screen = recorded("opencode:idle")[0]


@pytest.mark.parametrize("turn_is_seen", [True, False])
async def test_nothing_is_typed_into_a_start_screen_that_is_being_replaced(turn_is_seen):
    port, clock, wake = StartScreenStays(), QuickClock(), wake_of("paste-501")
    injector = Injector(port, port.profile, clock)
    assert (await injector.inject(wake)).outcome == "injected"
    clock.advance(10)
    assert (await injector.readiness(wake)).reason == "working"

    if turn_is_seen:
        port.screen = recorded("opencode:thinking")[0]
        assert (await injector.readiness(None)).reason == "working"
        port.screen = recorded("opencode:idle")[0]
    else:
        clock.advance(5)
    assert (await injector.readiness(wake)).reason == "ready"

    assert (await injector.inject(wake)).outcome == "injected"
    assert (await injector.readiness(wake)).reason == "ready"  # only the first turn is slow


class PasteModeComesLate(TurnStartsAfterPaste):
    """Gemini CLI draws its composer before it turns bracketed paste on."""

    def __init__(self):
        self.screen, self.profile = recorded("gemini:idle")
        self.bracketed = False

    async def sight(self):
        return Snapshot(screen=self.screen, bracketed=self.bracketed)


@pytest.mark.parametrize("is_turned_on", [True, False])
async def test_a_wake_waits_a_while_for_the_agents_bracketed_paste(is_turned_on):
    port, clock, wake = PasteModeComesLate(), QuickClock(), wake_of("paste-501")
    injector = Injector(port, port.profile, clock)
    for _ in ("the start", "the return from an editor"):
        assert (await injector.readiness(wake)).reason == "unread_input"
        clock.advance(10)
        assert (await injector.readiness(wake)).reason == "unread_input"
        if not is_turned_on:
            clock.advance(5)
            assert (await injector.readiness(wake)).reason == "ready"
        port.bracketed = True
        assert (await injector.readiness(wake)).reason == "ready"
        port.bracketed = False


class StillStarting(TurnStartsAfterPaste):
    async def paste(self, paste, *, bracketed):
        """Read the paste without drawing it."""


async def test_nothing_is_pasted_onto_a_paste_that_is_drawn_late(monkeypatch):
    monkeypatch.setattr("corral.tamq.terminal.injector.SEEN_MAX_MS", 0)
    port, wake = StillStarting(), wake_of("paste-501")
    injector = Injector(port, port.profile)
    assert (await injector.inject(wake)).reason == "paste_not_seen"
    assert (await injector.readiness(wake_of("paste-short"))).reason == "unread_input"
    port.screen = recorded("codex:paste-501")[0]
    again = replace(wake, attempt=2, earlier_attempts=(1,))
    assert (await injector.readiness(again)).reason == "pasted"
    port.screen = recorded("codex:idle")[0]
    assert (await injector.readiness(wake_of("paste-short"))).reason == "ready"


async def test_enter_is_withheld_if_a_turn_starts_after_the_paste(monkeypatch):
    monkeypatch.setattr("corral.tamq.terminal.injector.IDLE_MAX_MS", 0)
    port = TurnStartsAfterPaste()
    injection = await Injector(port, port.profile).inject(wake_of("paste-501"))
    assert (injection.outcome, injection.reason) == ("not_submitted", "working")
