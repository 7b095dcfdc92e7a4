"""Track a program's screen and title from its output, using pyte.

pyte prints unknown sequences as text and raises on extra parameters, so those are removed or
translated first.
"""

import codecs
import copy
import itertools
import re
import unicodedata
from collections import defaultdict
from collections.abc import Callable
from typing import Any, Final

import pyte
from pyte.charsets import LAT1_MAP
from pyte.modes import DECAWM, IRM
from pyte.screens import Char, Cursor, StaticDefaultDict
from wcwidth import wcwidth

from corral.tamq.terminal.screen import Line, Screen, build_line

CARRY_MAX_CHARS: Final = 4_096  # buffered for an incomplete escape sequence
ATTRIBUTES_MAX: Final = 256  # attribute combinations whose cells are cached
CLUSTER_MAX_CHARS: Final = 32  # of a letter with its marks
_BRACKETED_PASTE: Final = 2004 << 5  # as pyte keeps private modes
_ALTERNATE: Final = frozenset({47, 1047, 1049})
_COLUMNS_132: Final = 3  # DECCOLM, which modern terminals ignore
_COLOUR_LENGTHS: Final = {5: 1, 2: 3}  # an extended colour is 5;N or 2;R;G;B

# A terminated string (title, link, image or request), or a control sequence.
_SEQUENCE: Final = re.compile(
    r"\x1b[P\]X^_][^\x07\x1b\x9c]*(?:\x07|\x9c|\x1b\\|(?=\x1b)|\Z)"
    r"|\x1b\[(?P<private>[<=>])?[0-?]*(?P<between>[ -/]*)[@-~]"
)
_UNFINISHED: Final = re.compile(r"\x1b(?:\[[0-?]*[ -/]*|[P\]X^_][^\x07\x1b\x9c]*\x1b?|[ -/]*)$")
_CONTROL: Final = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]|[\x00-\x1f\x7f-\x9f]")
_TITLE: Final = re.compile(r"\x1b\][02];([^\x07\x1b\x9c]{0,1024})")
# Programs count a joined emoji as one glyph, and never erase what is drawn beyond that.
_JOINED_EMOJI: Final = re.compile("(?<=\u200d)[\u2190-\u2bff\U0001f000-\U0001faff]")
_PIECES: Final = re.compile(r"(?=\x1b)")


class Emulator:
    """Renders output to a screen. `answer` receives the terminal's responses to queries."""

    def __init__(
        self, columns: int, rows: int, answer: Callable[[bytes], None] | None = None
    ) -> None:
        self._screen = _Screen(columns, rows, answer)
        self._stream = _Stream(self._screen)
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._carry = ""

    @property
    def bracketed(self) -> bool:
        """Whether the program asked for bracketed paste."""
        return _BRACKETED_PASTE in self._screen.mode

    def feed(self, data: bytes) -> None:
        text = self._carry + self._decoder.decode(data)
        # An escape sequence may be split between reads, so keep an incomplete one for the next.
        unfinished = _UNFINISHED.search(text, max(0, len(text) - CARRY_MAX_CHARS))
        end = len(text) if unfinished is None else unfinished.start()
        self._carry = text[end:]
        for title in _TITLE.findall(text, 0, end):
            self._screen.set_title(title)
        # Feed one sequence at a time, so that an error affects only its own piece.
        for piece in _PIECES.split(_SEQUENCE.sub(_translate_sequence, text[:end])):
            try:
                self._stream.feed(piece)
            except Exception:  # malformed output must not stop the emulator
                self._stream.feed(_CONTROL.sub("", piece))

    def resize(self, columns: int, rows: int) -> None:
        self._screen.resize(rows, columns)

    def screen(self) -> Screen:
        """The visible screen."""
        screen = self._screen
        rows = tuple(_render_row(screen.buffer[row], screen.columns) for row in range(screen.lines))
        column = min(screen.cursor.x, screen.columns - 1)
        return Screen(
            rows, row=screen.cursor.y, column=column, columns=screen.columns, title=screen.title
        )


def _translate_sequence(match: re.Match[str]) -> str:
    """Translate a sequence for pyte, or return "" if pyte does not support it."""
    text = match[0]
    if not text.startswith("\x1b[") or match["private"] or match["between"]:
        return ""
    if text.endswith("m") and ":" in text:  # keep the attributes that have no sub-parameters
        kept = [part for part in text[2:-1].split(";") if ":" not in part]
        return f"\x1b[{';'.join(kept)}m" if kept else ""
    return text


def _render_row(cells: StaticDefaultDict[int, Char], columns: int) -> Line:
    text = ""
    faint: list[int] = []
    reverse: list[int] = []
    for column in range(columns):
        cell = cells[column]
        data = cell.data  # empty in the second cell of a wide character
        # Overwriting one half of a wide character blanks the other, which pyte omits.
        if not data and not _is_wide(cells[column - 1]):
            data = " "
        if _is_wide(cell) and column + 1 < columns and cells[column + 1].data:
            data = " "
        indexes = range(len(text), len(text) + len(data))
        text += data
        if cell.blink:  # blink represents faint; see `select_graphic_rendition`
            faint += indexes
        if cell.reverse:
            reverse += indexes
    return build_line(text, faint, reverse)


def _is_wide(cell: Char) -> bool:
    return not cell.data.isascii() and wcwidth(cell.data[0]) == 2


class _Screen(pyte.Screen):
    def __init__(self, columns: int, rows: int, answer: Callable[[bytes], None] | None) -> None:
        self._answer = answer
        self._main: tuple[Any, Cursor] | None = None  # saved during the alternate screen
        self._drawn = " "  # the last character drawn
        self._cells: defaultdict[Char, dict[str, Char]] = defaultdict(dict)
        super().__init__(columns, rows)

    def draw(self, data: str) -> None:
        if not data:
            return
        before = self._drawn
        self._drawn = data[-1]
        is_plain = data.isascii() and data.isprintable()
        default_charset = self.g0_charset is LAT1_MAP and self.charset == 0
        wraps_and_overwrites = DECAWM in self.mode and IRM not in self.mode
        if is_plain and default_charset and wraps_and_overwrites:
            self._draw_plain(data)
            return
        # The joiner may be the last character of the previous call.
        data = _JOINED_EMOJI.sub("", before + data)[1:]
        for advances, group in itertools.groupby(data, _advances):
            part = "".join(group)
            if advances:
                super().draw(part)
            else:
                self._combine(part)

    def _combine(self, marks: str) -> None:
        """Add zero-width characters to the previous cell. pyte stops drawing at most of them."""
        # Keep letters and marks. Format characters, such as joiners, are dropped.
        marks = "".join(mark for mark in marks if unicodedata.category(mark)[0] in "LM")
        column = self.cursor.x - 1
        row = self.buffer[self.cursor.y]
        while column > 0 and not row[column].data:  # the second cell of a wide character
            column -= 1
        if column < 0 or not marks or len(row[column].data) >= CLUSTER_MAX_CHARS:
            return
        text = unicodedata.normalize("NFC", row[column].data + marks)
        row[column] = row[column]._replace(data=text[:CLUSTER_MAX_CHARS])

    def _draw_plain(self, data: str) -> None:
        """A fast path for plain text: like pyte's `draw`, but ten times faster."""
        cursor = self.cursor
        if len(self._cells) > ATTRIBUTES_MAX:
            self._cells.clear()
        cells = self._cells[cursor.attrs]
        for character in set(data) - cells.keys():
            cells[character] = cursor.attrs._replace(data=character)
        while data:
            if cursor.x >= self.columns:
                self.carriage_return()
                self.linefeed()
            part = data[: self.columns - cursor.x]
            row = self.buffer[cursor.y]
            columns = range(cursor.x, cursor.x + len(part))
            row.update(zip(columns, map(cells.__getitem__, part), strict=True))
            cursor.x += len(part)
            data = data[len(part) :]

    def select_graphic_rendition(self, *attrs: int, **kwargs: Any) -> None:
        """pyte has no faint attribute, so store faint as blink, which we do not need."""
        if kwargs:
            return
        rest = iter(attrs)
        kept: list[int] = []
        for attr in rest:
            match attr:
                case 38 | 48 | 58:  # the colour of the text, the background or the underline
                    kind = next(rest, 0)
                    colour = [next(rest, 0) for _ in range(_COLOUR_LENGTHS.get(kind, 0))]
                    if colour and attr != 58:
                        kept += [attr, kind, *colour]
                case 2:  # faint becomes blink
                    kept.append(5)
                case 22:  # normal intensity ends that blink too
                    kept += [22, 25]
                case 5 | 6 | 25:  # real blinking
                    pass
                case _:
                    kept.append(attr)
        if kept or not attrs:
            super().select_graphic_rendition(*kept)

    def set_mode(self, *modes: int, **kwargs: Any) -> None:
        private = bool(kwargs.get("private"))
        if private and _ALTERNATE & set(modes) and self._main is None:
            self._main = (self.buffer, copy.copy(self.cursor))
            self._clear()
        super().set_mode(*(mode for mode in modes if not _resizes(mode, private)), **kwargs)

    def reset_mode(self, *modes: int, **kwargs: Any) -> None:
        private = bool(kwargs.get("private"))
        if private and _ALTERNATE & set(modes) and self._main is not None:
            self.buffer, self.cursor = self._main
            self.cursor.x = min(self.cursor.x, self.columns - 1)
            self.cursor.y = min(self.cursor.y, self.lines - 1)
            self._main = None
        super().reset_mode(*(mode for mode in modes if not _resizes(mode, private)), **kwargs)

    def reset(self) -> None:
        self._main = None
        super().reset()

    def _clear(self) -> None:
        self.buffer = defaultdict(lambda: StaticDefaultDict[int, Char](self.default_char))

    def write_process_input(self, data: str) -> None:
        if self._answer is not None:
            self._answer(data.encode())

    # ---- features missing from pyte

    def resize(self, lines: int | None = None, columns: int | None = None) -> None:
        """Resize like a real terminal: shrinking drops the rows below the cursor first."""
        lines = lines or self.lines
        if lines < self.lines:
            scrolled = max(0, self.cursor.y - lines + 1)  # rows that leave at the top
            kept = {row - scrolled: cells for row, cells in self.buffer.items() if row >= scrolled}
            self.buffer.clear()
            self.buffer.update({row: cells for row, cells in kept.items() if row < lines})
            self.cursor.y -= scrolled
            self.lines = lines
        super().resize(lines, columns)
        self.set_margins()
        self.cursor.x = min(self.cursor.x, self.columns - 1)

    def save_position(self, *_: int) -> None:
        self.save_cursor()

    def restore_position(self, *_: int) -> None:
        self.restore_cursor()

    def repeat(self, count: int | None = None) -> None:
        self.draw(self._drawn * _clamp_count(count, self.columns * self.lines))

    def scroll_up(self, count: int | None = None) -> None:
        bottom = self.margins.bottom if self.margins else self.lines - 1
        self._scroll(bottom, self.index, count)

    def scroll_down(self, count: int | None = None) -> None:
        top = self.margins.top if self.margins else 0
        self._scroll(top, self.reverse_index, count)

    def _scroll(self, at: int, step: Callable[[], None], count: int | None) -> None:
        """Scroll by moving the cursor past the margin row `at`, then put the cursor back."""
        row = self.cursor.y
        self.cursor.y = at
        for _ in range(_clamp_count(count, self.lines)):
            step()
        self.cursor.y = row


def _clamp_count(count: int | None, limit: int) -> int:
    """Return a control sequence's repeat count, from 1 to `limit`."""
    return min(max(count or 1, 1), limit)


def _advances(character: str) -> bool:
    return wcwidth(character) > 0


def _resizes(mode: int, private: bool) -> bool:
    return private and mode == _COLUMNS_132


class _Stream(pyte.Stream):
    csi = {  # noqa: RUF012  as in the base class
        **pyte.Stream.csi,
        "b": "repeat",
        "S": "scroll_up",
        "T": "scroll_down",
        "s": "save_position",
        "u": "restore_position",
        "`": "cursor_to_column",
    }
    events = pyte.Stream.events | set(csi.values())
