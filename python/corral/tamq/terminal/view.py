"""Decide from a screen and its title whether a program can accept a message. Pure: no I/O.

| the screen shows                              | state  | reason        |
| --------------------------------------------- | ------ | ------------- |
| an empty composer, or only its placeholder    | ready  | `ready`       |
| text in the composer                          | draft  | `draft`       |
| a menu, a question or a permission request    | dialog | `dialog`      |
| an empty composer while the agent works       | busy   | `working`     |
| no composer, or no shell prompt at the cursor | busy   | `no_composer` |

The title can only make a message wait. Writing always requires an empty composer on the screen.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace

from corral.tamq.terminal import composer
from corral.tamq.terminal.base import Ready
from corral.tamq.terminal.profiles import Layout, Profile
from corral.tamq.terminal.screen import Line, Screen
from corral.tamq.terminal.text import Paste, is_rendering, resembles, squeeze

# Blanks between the cursor and what a shell shows at the right edge (zsh's RPROMPT).
RIGHT_PROMPT_GAP = 4
WORKING_LINES = 24  # searched above the composer: activity, plan and queued messages


@dataclass(frozen=True)
class View:
    """The interpretation of one screen. All texts are normalised by `squeeze`."""

    state: Ready
    reason: str
    texts: tuple[str, ...] = ()  # candidates for the composer's text, most likely first
    tall: bool = False  # the start of the composer may be out of sight
    working: bool = False  # the agent is in a turn
    typed: str | None = None  # the typed text, if its first row is known
    all: str = ""  # the whole screen
    unread: bool = False  # the kernel echoed a line that the program has not read
    covers: bool = False  # output may have hidden a line that the kernel still holds
    filled: str = ""  # without a composer: everything above the footer
    rows: range = range(0)  # where the composer is
    evidence: str = ""  # the pattern that matched; it quotes the screen, so never log it

    def shows(self, paste: Paste) -> bool:
        """Whether the composer holds exactly this text, or its visible end if scrolled."""
        return any(
            is_rendering(text, paste.text) or resembles(text, paste, scrolled=self.tall)
            for text in self.texts
        )

    def overflows(self, paste: Paste) -> bool:
        """Whether the screen shows only the end of this text, the start having scrolled off."""
        return resembles(self.filled, paste, scrolled=True)

    def covered(self, paste: Paste) -> bool:
        """Whether this typed but unsubmitted text is above an empty line at the cursor."""
        return self.covers and self.state is Ready.READY and squeeze(paste.text) in self.all

    def holds_part_of(self, paste: Paste) -> bool:
        """Whether the composer contains this text's end line, possibly among other text."""
        texts = self.texts if self.typed is None else (self.typed,)
        return any(squeeze(paste.end) in text for text in texts)


def read_screen(screen: Screen, profile: Profile, *, echoed: bool = False) -> View:
    """Read a screen. Our own text counts as a draft here; `View.shows` recognises it.

    `echoed`: the terminal is in canonical mode, so the kernel echoes input.
    """
    if profile.layout is Layout.LINE:
        view = _read_cursor_line(screen, profile, echoed=echoed)
        return replace(view, rows=range(screen.row, screen.row + 1))
    located = composer.find(screen, profile)
    if located is None:
        view = _without_composer(screen, profile)
    else:
        view = _in_composer(screen, profile, located)
    if asks := _match(profile, "title_dialog", [screen.title]):
        view = replace(view, state=Ready.DIALOG, reason="dialog", working=True, evidence=asks)
    return replace(view, all=squeeze("".join(screen.texts)))


def shows_collapsed(view: View, paste: Paste, profile: Profile) -> bool:
    """Whether the composer holds only a collapsed-paste placeholder that matches our paste."""
    if profile.collapsed is None:
        return False
    pattern = squeeze_pattern(profile)
    for text in view.texts:
        match = pattern.fullmatch(text)
        if match is None:
            continue
        counts = {key: int(value) for key, value in match.groupdict().items() if value}
        lines_agree = counts.get("lines", paste.lines - 1) in {paste.lines - 1, paste.lines}
        lengths = {len(paste.text), len(paste.text.encode("utf-16-le")) // 2}  # as in JavaScript
        chars_agree = counts.get("chars", len(paste.text)) in lengths
        if lines_agree and chars_agree:
            return True
    return False


def squeeze_pattern(profile: Profile) -> re.Pattern[str]:
    """Return the collapsed-paste pattern, adapted to squeezed text."""
    assert profile.collapsed is not None  # noqa: S101  the caller asked
    return re.compile(profile.collapsed.pattern.replace(" ", ""))


# ---- the line with the cursor ---------------------------------------------------------------


def _read_cursor_line(screen: Screen, profile: Profile, *, echoed: bool) -> View:
    """Read a screen of the layout `line`, such as a shell's."""
    state, reason = _at_cursor(screen, profile)
    rows = screen.texts[: screen.last + 1]
    whole = squeeze("".join(screen.texts))
    if not _reaches_cursor(screen):
        return View(state, reason, texts=("",), typed="", all=whole)
    # The input may start after any prompt above the cursor, and end where any of these ends.
    extents = [rows]
    if echoed:
        extents += _before_prompt(screen, profile)
    texts: list[str] = []
    for row in range(min(screen.row, len(rows) - 1), -1, -1):
        prompt = profile.prompt.match(rows[row])
        if prompt is None:
            continue
        for extent in extents:
            from_prompt = "".join(extent[row:])
            texts.append(squeeze(from_prompt[prompt.end() :]))
    # If the top row is in use, the input's prompt may have scrolled off the screen.
    tall = bool(rows and rows[0])
    if tall:
        texts.append(whole)
    typed = _typed_text(screen, profile, state, echoed=echoed)
    return View(state, reason, tuple(texts), tall, typed=typed, all=whole)


def _typed_text(screen: Screen, profile: Profile, state: Ready, *, echoed: bool) -> str | None:
    """Return the typed text if it starts on the cursor's line. Rows above are then output.

    A full row wraps onto the next. A line without a prompt may be the last line of a multi-line
    composer, unless the kernel is echoing it.
    """
    row = min(screen.row, len(screen.lines) - 1)
    if state is Ready.READY and screen.lines[row].text:
        return ""  # nothing but a prompt
    while row and screen.lines[row - 1].width >= screen.columns - 1:
        row -= 1
    match = profile.prompt.match(screen.lines[row].text)
    has_prompt = match is not None and match[0] != ""
    if not echoed and not has_prompt:
        return None
    text = "".join(screen.texts[row:])
    return squeeze(text if match is None else text[match.end() :])


def _before_prompt(screen: Screen, profile: Profile) -> list[tuple[str, ...]]:
    """Return the rows up to each position where a prompt may have been printed after the input."""
    if screen.row >= len(screen.lines) or any(screen.texts[screen.row + 1 :]):
        return []
    line = screen.lines[screen.row]
    end = max(len(line.text), line.index(screen.column))
    text = line.text.ljust(end)
    cuts = [at for at in range(1, len(line.text)) if profile.prompt.fullmatch(text, at)]
    return [(*screen.texts[: screen.row], text[:at]) for at in cuts]


def _reaches_cursor(screen: Screen) -> bool:
    """Whether the text above continues at the cursor. After a newline it has been submitted."""
    line = screen.lines[screen.row] if screen.row < len(screen.lines) else Line("")
    if line.text or not screen.row:
        return True
    return screen.column == 0 and screen.lines[screen.row - 1].width >= screen.columns - 1


def _at_cursor(screen: Screen, profile: Profile) -> tuple[Ready, str]:
    """Return the state and its reason, from the cursor's line and the rows below it."""
    line = screen.lines[screen.row] if screen.row < len(screen.lines) else Line("")
    if profile.dialog is not None and profile.dialog.search(line.text):
        return Ready.DIALOG, "dialog"
    match = profile.prompt.match(line.text)
    if match is None:
        return Ready.BUSY, "no_composer"
    at = line.index(screen.column)
    typed = line.text[match.end() : max(at, match.end())]
    behind = line.text[at:]
    gap = len(behind) - len(behind.lstrip())
    has_text_behind = bool(behind.strip()) and gap < RIGHT_PROMPT_GAP
    has_text_below = any(screen.texts[screen.row + 1 :])
    if typed.strip() or has_text_below or has_text_behind:
        return Ready.DRAFT, "draft"
    if at < len(line.text[: match.end()].rstrip()):
        return Ready.BUSY, "no_composer"  # the cursor is inside the prompt
    return Ready.READY, "ready"


# ---- full-screen agents ---------------------------------------------------------------------


def _in_composer(screen: Screen, profile: Profile, located: composer.Composer) -> View:
    rows = located.rows
    working = _working_evidence(screen, profile, rows)
    view = View(
        Ready.READY,
        "ready",
        texts=(located.text,),
        tall=located.tall,
        working=bool(working),
        rows=rows,
        evidence=working,
    )
    if profile.layout is Layout.TAIL:  # a menu's selected row looks like a prompt
        if asks := _match(profile, "dialog", screen.texts[rows.start :]):
            return replace(view, state=Ready.DIALOG, reason="dialog", evidence=asks)
    elif asks := _match(profile, "dialog", screen.texts[rows.stop :]):
        return View(Ready.DIALOG, "dialog", rows=rows, evidence=asks)
    if located.text or located.scrolled:
        return replace(view, state=Ready.DRAFT, reason="draft")
    return replace(view, state=Ready.BUSY, reason="working") if working else view


def _working_evidence(screen: Screen, profile: Profile, rows: range) -> str:
    """Return the evidence that the agent is in a turn, or ""."""
    above = screen.lines[max(0, rows.start - WORKING_LINES) : rows.start]
    below = screen.texts[rows.stop :]
    if profile.busy_footer is None:
        near = [line.text for line in above]
        if profile.layout is Layout.BOX:
            near += below
    else:  # a faint bullet before normal text starts a reply, whatever its words
        near = [line.text for line in above if line.faint != {0, 1}]
    return (
        _match(profile, "title_busy", [screen.title])
        or _match(profile, "busy_footer", below)
        or _match(profile, "busy", near)
    )


def _without_composer(screen: Screen, profile: Profile) -> View:
    if asks := _match(profile, "dialog", screen.texts):
        return View(Ready.DIALOG, "dialog", evidence=asks)
    # A composer taller than the screen fills everything up to the cursor, last rule or footer.
    rows = screen.texts
    end = len(rows)
    if profile.layout is Layout.CURSOR:
        end = min(end, screen.row + 1)
    elif profile.rule is not None:
        end = max((at for at, row in enumerate(rows) if profile.rule.match(row)), default=end)
    while end and _is_blank_or_footer(rows[end - 1], profile):
        end -= 1
    working = _working_evidence(screen, profile, range(end)) or _match(profile, "busy", rows[end:])
    filled = "" if working else squeeze("".join(rows[:end]))
    return View(Ready.BUSY, "no_composer", filled=filled, evidence=working)


def _is_blank_or_footer(row: str, profile: Profile) -> bool:
    if not row:
        return True
    return profile.footer is not None and profile.footer.match(row) is not None


def _match(profile: Profile, key: str, rows: Sequence[str]) -> str:
    """Search the rows for one of the profile's patterns. Describe the match, or return ""."""
    pattern: re.Pattern[str] | None = getattr(profile, key)
    match = pattern.search("\n".join(rows).rstrip()) if pattern else None
    return f"the pattern {key} matches {match[0].strip()!r}" if match else ""
