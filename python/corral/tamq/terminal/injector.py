"""Paste a message, press Enter and verify the result, for both tmux and pty sessions.

    look ── not ready ──▶ NOT_READY, GONE
     │ ready                        │ holds exactly our text already
     ▼                              │
    paste ── text not seen ──▶ UNKNOWN, NOT_SUBMITTED
     │ exactly our text is in the composer
     ▼                              ▼
    Enter (by itself, after a delay; again only while exactly our text is still there)
     │
     ▼
    drained ▶ INJECTED      still there ▶ NOT_SUBMITTED      cannot be seen, not read ▶ UNKNOWN

Enter is sent only while the agent is idle and the composer shows exactly our text, so it cannot
answer a dialog or submit a draft. Two cases get a single Enter on weaker evidence: a line that the
program has printed over, and a text so tall that only its end is visible.
"""

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, replace
from typing import Final

from corral.core.clock import Clock, SystemClock
from corral.core.crashpoints import crashpoint
from corral.tamq.terminal import crashpoints
from corral.tamq.terminal.base import (
    INJECT_MAX_MS,
    LOOK_MAX_MS,
    Injection,
    Outcome,
    Readiness,
    Ready,
    Wake,
)
from corral.tamq.terminal.process import LineMode
from corral.tamq.terminal.profiles import Layout, Profile
from corral.tamq.terminal.screen import Screen
from corral.tamq.terminal.text import Paste, render, squeeze
from corral.tamq.terminal.view import View, read_screen, shows_collapsed

POLL_MS: Final = 50
SEEN_MAX_MS: Final = 4_000  # from the paste until the composer shows it
IDLE_MAX_MS: Final = 4_000  # from the paste until a turn that started meanwhile ends
DRAINED_MAX_MS: Final = 2_500  # from an Enter until the composer is empty
LATE_PASTE_MAX_MS: Final = 30_000  # a starting agent may read a paste long before it draws it
TURN_START_MAX_MS: Final = 1_500  # from a submission until the agent shows that it works
FIRST_TURN_MAX_MS: Final = 15_000  # the same, if the agent must first replace its start screen
PASTE_MODE_MAX_MS: Final = 15_000  # from an agent's composer until it turns bracketed paste on
READ_MAX_MS: Final = 5_000  # from an Enter until the program has read a line that was echoed
UNREAD_MAX: Final = 64  # unread attempts remembered in case the daemon did not record them
ENTERS_MAX: Final = 3
LINE_MAX_BYTES: Final = 4_095  # the kernel's line limit in canonical mode


@dataclass(frozen=True)
class Snapshot:
    """A snapshot of a session. A `hindrance` prevents writing, whatever the screen shows.

    `bracketed`: bracketed paste is on. `unread`: typed bytes that the program has not read. `held`:
    the unfinished line in the kernel's buffer. `None` means unknown.
    """

    hindrance: Readiness | None = None
    screen: Screen | None = None
    bracketed: bool | None = None
    mode: LineMode | None = None
    unread: int = 0
    held: str | None = None


class NotWrittenError(Exception):
    """Nothing reached the session. `reason` is a stable code."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class Port(ABC):
    """Low-level access to one session.

    Writes raise `NotWrittenError` if nothing was written, and `TimeoutError` if the outcome is
    unknown.
    """

    @abstractmethod
    async def sight(self) -> Snapshot: ...

    @abstractmethod
    async def paste(self, paste: Paste, *, bracketed: bool) -> None: ...

    @abstractmethod
    async def enter(self) -> None: ...

    @abstractmethod
    def exclusive(self) -> AbstractAsyncContextManager[None]:
        """Exclude other writers from this session, as far as possible."""


class Injector:
    """Writes messages through a port, reading the screen with one profile."""

    def __init__(self, port: Port, profile: Profile, clock: Clock | None = None) -> None:
        self._port = port
        self._profile = profile
        self._clock = clock or SystemClock()
        self._unread: deque[tuple[str, int]] = deque(maxlen=UNREAD_MAX)
        # An agent draws with a delay. Until these deadlines, its screen may only seem to be ready.
        self._turn_by_s = 0.0
        self._paste_by_s = 0.0
        self._on_start_screen = profile.start_screen
        self._first_turn_by_s = 0.0
        self._paste_mode_by_s: float | None = None

    async def readiness(self, wake: Wake | None) -> Readiness:
        try:
            async with asyncio.timeout(LOOK_MAX_MS / 1000):
                return await self._wait_for_redraw(wake)
        except TimeoutError:
            return Readiness(Ready.UNREACHABLE, "look_timeout")

    async def _wait_for_redraw(self, wake: Wake | None) -> Readiness:
        """Return the readiness, allowing for an agent that has not yet drawn our paste or turn."""
        while True:
            sight = await self._port.sight()
            readiness, _ = self._assess(sight, wake)
            if is_bracketed(sight, self._profile):
                self._paste_mode_by_s = None
            if readiness.pasted or readiness.state is Ready.DRAFT:  # the paste has appeared
                self._paste_by_s = 0.0
            if readiness.reason == "working":  # the turn has started
                self._turn_by_s = 0.0
                self._first_turn_by_s = 0.0
            if readiness.reason != "ready":
                return readiness
            if self._clock.mono_s() < self._paste_by_s or self._awaits_paste_mode(sight):
                return Readiness(Ready.BUSY, "unread_input")
            if wake is None:
                return readiness
            if self._clock.mono_s() >= self._turn_by_s:
                # The wait for a first turn is longer than one look may take, so the caller polls.
                if self._clock.mono_s() < self._first_turn_by_s:
                    return Readiness(Ready.BUSY, "working")
                return readiness
            await self._clock.sleep(POLL_MS / 1000)

    def _awaits_paste_mode(self, sight: Snapshot) -> bool:
        """Return whether the agent may still turn bracketed paste on, which keeps the newlines."""
        if not self._profile.bracketed or is_bracketed(sight, self._profile):
            return False
        if self._paste_mode_by_s is None:
            self._paste_mode_by_s = self._clock.mono_s() + PASTE_MODE_MAX_MS / 1000
        return self._clock.mono_s() < self._paste_mode_by_s

    async def explain(self) -> dict[str, object]:
        """Return the screen, its readiness and the evidence, as the JSON of `tamq screen`."""
        sight = await self._port.sight()
        readiness, _ = self._assess(sight, None)
        screen = Screen(lines=(), row=0, column=0)
        view = View(readiness.state, readiness.reason)
        if sight.screen is not None:
            screen = sight.screen
            view = read_snapshot(sight, sight.screen, self._profile)
        return {
            "profile": self._profile.name,
            "state": readiness.state,
            "reason": readiness.reason,
            "evidence": view.evidence,
            "title": screen.title,
            "cursor": [screen.row, screen.column],
            "composer_rows": list(view.rows),
            "lines": list(screen.texts),
        }

    async def inject(self, wake: Wake) -> Injection:
        attempt = _Attempt(self._port, self._profile, self._clock, self._assess)
        injection = await self._run_with_timeout(attempt, wake)
        # Set the deadlines for `_wait_for_redraw`. Only an agent's profile has these patterns.
        is_agent = self._profile.title_busy or self._profile.busy_footer
        if is_agent and injection.reason == "paste_not_seen":
            self._paste_by_s = self._clock.mono_s() + LATE_PASTE_MAX_MS / 1000
        if is_agent and injection.enters:
            self._turn_by_s = self._clock.mono_s() + TURN_START_MAX_MS / 1000
        if self._on_start_screen and injection.enters:
            self._on_start_screen = False
            self._first_turn_by_s = self._clock.mono_s() + FIRST_TURN_MAX_MS / 1000
        # The line is entered and will be read later, so the next attempt must not type it again.
        if injection.reason == "not_read":
            for number in (*wake.earlier_attempts, wake.attempt):
                self._unread.append((wake.message_id, number))
        return injection

    async def _run_with_timeout(self, attempt: _Attempt, wake: Wake) -> Injection:
        try:
            async with asyncio.timeout(INJECT_MAX_MS / 1000):
                async with self._port.exclusive():
                    return await attempt.run(wake)
        except TimeoutError:
            if attempt.typed:
                return Injection(
                    Outcome.UNKNOWN, "inject_timeout", typed=True, enters=attempt.enters
                )
            return Injection(Outcome.NOT_READY, "inject_timeout")

    def _assess(self, sight: Snapshot, wake: Wake | None) -> tuple[Readiness, Paste | None]:
        """Return the readiness, and the earlier paste that is already in the composer, if any."""
        if sight.hindrance is not None or sight.screen is None:
            return sight.hindrance or Readiness(Ready.UNREACHABLE, "no_screen"), None
        if sight.unread:  # the screen does not show this input yet, whoever typed it
            return Readiness(Ready.BUSY, "unread_input"), None
        view = read_snapshot(sight, sight.screen, self._profile)
        if wake is not None:
            leftover = self._find_leftover(wake, sight, view)
            if leftover is not None:
                return leftover
        if view.reason == "no_composer" and any(view.texts) and not _is_canonical(sight):
            return Readiness(Ready.DRAFT, "draft"), None  # a multi-line draft in a line editor
        if view.state is not Ready.READY:
            return Readiness(view.state, view.reason), None
        return self._check_line_mode(sight, wake), None

    def _find_leftover(
        self, wake: Wake, sight: Snapshot, view: View
    ) -> tuple[Readiness, Paste | None] | None:
        """Look for text left by the message's earlier attempts."""
        remembered = ((wake.message_id, number) for number in wake.earlier_attempts)
        if wake.unread or any(key in self._unread for key in remembered):
            return Readiness(Ready.READY, "read_late", pasted=True), None
        pastes = [self.paste(wake, sight, number) for number in wake.earlier_attempts]
        for paste in pastes:
            shown = view.shows(paste) or view.overflows(paste)
            if shown or shows_collapsed(view, paste, self._profile):
                if view.working:
                    return Readiness(Ready.BUSY, "working", pasted=True), None
                return Readiness(Ready.READY, "pasted", pasted=True), paste
        # After a line prompt, only `view.typed` tells typed text from earlier output.
        knows_draft = view.typed is not None or self._profile.layout is not Layout.LINE
        if view.state is Ready.DRAFT and knows_draft and any(map(view.holds_part_of, pastes)):
            # The caller records this as a failed attempt.
            return Readiness(Ready.READY, "draft_mixed", pasted=True), None
        return None

    def _check_line_mode(self, sight: Snapshot, wake: Wake | None) -> Readiness:
        """Check for a password prompt and the kernel's line length limit."""
        if sight.mode is not None and sight.mode.canonical:
            if not sight.mode.echo:  # a password prompt
                return Readiness(Ready.DIALOG, "no_echo")
            if wake is not None:
                paste = self.paste(wake, sight)
                if len(paste.typed(bracketed=False)) > LINE_MAX_BYTES:
                    return Readiness(Ready.READY, "line_too_long")  # counts as a failed attempt
        return Readiness(Ready.READY, "ready")

    def paste(self, wake: Wake, sight: Snapshot, attempt: int | None = None) -> Paste:
        """Render the text, on one line if the program would treat a newline as Enter."""
        return render(wake, attempt=attempt, one_line=not is_bracketed(sight, self._profile))


def read_snapshot(sight: Snapshot, screen: Screen, profile: Profile) -> View:
    """Read the screen, taking the kernel's line buffer into account."""
    view = read_screen(screen, profile, echoed=_is_canonical(sight))
    # Input that the kernel has echoed is on the screen before the program has read it.
    if sight.unread and sight.mode is not None and (sight.mode.canonical or sight.mode.echo):
        view = replace(view, unread=True)
    # The kernel may hold an unfinished line, and this port (tmux) cannot tell.
    if _is_canonical(sight) and sight.held is None:
        view = replace(view, covers=True)
    # A line that the kernel is known to hold is the draft, even if output has hidden it.
    held = squeeze(sight.held or "") if profile.layout is Layout.LINE else ""
    if not held or view.state is Ready.DIALOG:
        return view
    return replace(view, state=Ready.DRAFT, reason="draft", texts=(held,), tall=False, typed=held)


def is_bracketed(sight: Snapshot, profile: Profile) -> bool:
    """Return whether bracketed paste is on. If that is unknown, the profile decides."""
    if _is_canonical(sight):
        return False
    return profile.bracketed if sight.bracketed is None else sight.bracketed


def _is_canonical(sight: Snapshot) -> bool:
    return sight.mode is not None and sight.mode.canonical


def _outcome_without_write(readiness: Readiness) -> Injection | None:
    """Return the outcome of an attempt that has nothing to write."""
    match readiness.reason:
        case "line_too_long":
            return Injection(Outcome.NOT_READY, "line_too_long")
        case "draft_mixed":
            return Injection(Outcome.NOT_SUBMITTED, "draft_mixed", typed=True)
        case "read_late":
            return Injection(Outcome.INJECTED, "read_late", typed=True)
    return None


_Assess = Callable[[Snapshot, Wake | None], tuple[Readiness, Paste | None]]


class _Attempt:
    """One injection. `typed`, `pasted` and `enters` record how far it got."""

    def __init__(self, port: Port, profile: Profile, clock: Clock, judge: _Assess) -> None:
        self._port = port
        self._profile = profile
        self._clock = clock
        self._assess = judge
        self.typed = False
        self.pasted = False
        self.enters = 0

    async def run(self, wake: Wake) -> Injection:
        sight = await self._port.sight()
        readiness, paste = self._assess(sight, wake)
        if readiness.state is Ready.GONE:
            return Injection(Outcome.GONE, readiness.reason)
        if readiness.state is not Ready.READY:
            return Injection(Outcome.NOT_READY, readiness.reason)
        outcome = _outcome_without_write(readiness)
        if outcome is not None:
            return outcome
        if paste is not None:  # an earlier attempt left our text in the composer
            self.typed = True
            return await self._submit(paste)
        bracketed = is_bracketed(sight, self._profile)
        paste = render(wake, one_line=not bracketed)
        crashpoint(crashpoints.TYPING)
        self.typed = True  # assume so until proven otherwise
        try:
            await self._port.paste(paste, bracketed=bracketed)
        except NotWrittenError as error:
            self.typed = False
            return Injection(Outcome.NOT_READY, error.reason)
        crashpoint(crashpoints.PASTED)
        self.pasted = True
        return await self._after_paste(paste)

    async def _after_paste(self, paste: Paste) -> Injection:
        """Wait until the composer shows the paste, then submit it."""
        last_state = Ready.BUSY
        async for view in self._poll_views(SEEN_MAX_MS):
            if view is None:
                return self._outcome(Outcome.UNKNOWN, "gone_after_paste")
            last_state = view.state
            if self._shows_paste(view, paste):
                # Wait from now, not from the write: a busy program may have only just read it.
                await self._clock.sleep(self._profile.submit_delay_ms / 1000)
                return await self._submit(paste)
        if last_state is Ready.DRAFT:
            return self._outcome(Outcome.NOT_SUBMITTED, "draft_mixed")
        return self._outcome(Outcome.UNKNOWN, "paste_not_seen")

    async def _submit(self, paste: Paste) -> Injection:
        """Press Enter until the composer is empty, at most `ENTERS_MAX` times."""
        if not self._profile.submits:
            return self._outcome(Outcome.INJECTED, "shown")
        for _ in range(ENTERS_MAX):
            view = await self._view_when_idle(paste)
            if view is None:
                return self._outcome(Outcome.UNKNOWN, "gone_after_paste")
            if not self._shows_paste(view, paste):
                # Someone else typed or pressed Enter, or a dialog opened.
                return self._foreign_text_outcome(view, paste)
            if view.working:  # a turn started after the paste, and Enter could cut it off
                return self._outcome(Outcome.NOT_SUBMITTED, "working")
            try:
                await self._port.enter()
            except NotWrittenError as error:
                return self._outcome(Outcome.NOT_SUBMITTED, error.reason)
            self.enters += 1
            crashpoint(crashpoints.SUBMITTED)
            ended = await self._wait_for_drain(paste)
            if ended is not None:
                return ended
        return self._outcome(Outcome.NOT_SUBMITTED, "enter_ignored")

    async def _wait_for_drain(self, paste: Paste) -> Injection | None:
        """Wait for the result of Enter. Return `None` if our text is still in the composer."""
        still_shown = False
        unread = False
        drained_by_s = self._clock.mono_s() + DRAINED_MAX_MS / 1000
        await self._clock.sleep(POLL_MS / 1000)  # let the kernel echo and count the input
        async for view in self._poll_views(READ_MAX_MS):
            if view is None:
                return self._outcome(Outcome.UNKNOWN, "gone_after_enter")
            still_shown = self._shows_paste(view, paste)
            if view.texts:
                submitted = not still_shown and not view.holds_part_of(paste)
            else:  # a dialog covers the composer, so look for our text in the transcript
                submitted = squeeze(paste.head) in view.all
            if submitted and not view.unread:
                return self._outcome(Outcome.INJECTED, "drained" if view.texts else "in_transcript")
            if submitted:
                unread = True  # the program has until READ_MAX_MS to read it
            elif self._clock.mono_s() >= drained_by_s:
                break
        if unread:
            return self._outcome(Outcome.UNKNOWN, "not_read")
        if still_shown:
            return None
        return self._outcome(Outcome.UNKNOWN, "not_seen_to_drain")

    def _foreign_text_outcome(self, view: View, paste: Paste) -> Injection:
        """Return the outcome when the composer no longer holds exactly our text."""
        if view.holds_part_of(paste):
            return self._outcome(Outcome.NOT_SUBMITTED, "draft_mixed")
        if self.enters and view.texts:  # our previous Enter took effect late
            if view.unread:
                return self._outcome(Outcome.UNKNOWN, "not_read")
            return self._outcome(Outcome.INJECTED, "drained")
        return self._outcome(Outcome.UNKNOWN, "text_vanished")

    def _shows_paste(self, view: View, paste: Paste) -> bool:
        # Neither case shows an empty composer afterwards, so neither gets a second Enter.
        if not self.enters and (view.overflows(paste) or (self.pasted and view.covered(paste))):
            return True
        return view.shows(paste) or shows_collapsed(view, paste, self._profile)

    async def _read_view(self) -> View | None:
        """Read the screen. Return `None` if the session has ended."""
        sight = await self._port.sight()
        if sight.hindrance is not None and sight.hindrance.state is Ready.GONE:
            return None
        if sight.hindrance is not None or sight.screen is None:
            return View(Ready.UNREACHABLE, "hindered")
        return read_snapshot(sight, sight.screen, self._profile)

    async def _view_when_idle(self, paste: Paste) -> View | None:
        """Read the screen, waiting a little for a turn to end while our text is pasted."""
        view = None
        async for view in self._poll_views(IDLE_MAX_MS):
            if view is None or not view.working or not self._shows_paste(view, paste):
                break
        return view

    async def _poll_views(self, max_ms: int) -> AsyncIterator[View | None]:
        """Poll the screen for at most `max_ms`."""
        end = self._clock.mono_s() + max_ms / 1000
        while True:
            yield await self._read_view()
            if self._clock.mono_s() >= end:
                return
            await self._clock.sleep(POLL_MS / 1000)

    def _outcome(self, outcome: Outcome, reason: str) -> Injection:
        return Injection(outcome, reason, self.typed, self.enters)
