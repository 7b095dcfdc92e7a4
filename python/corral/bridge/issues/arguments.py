"""Parse what follows `!issue`: lines of issues, each perhaps with instructions. No I/O.

| A line, after any bullet or list number | Is |
| --- | --- |
| only issues | a group without instructions |
| issues, a colon or a dash, and text | a group with its own instructions |
| either, with "anyway" after the issues | a group that no blocker or other work holds back |
| issues in a list within instructions | a question, as they may be part of those |
| a colon and text | the instructions of the groups just above that have none |
| other text, below instructions | more of those |
| anything else | a question to the sender, and nothing starts |

So each number is an issue, a list's number, or part of a task's instructions. A reply must not
repeat anybody's text, so a question names the line by its number.
"""

import itertools
import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from corral.bridge.issues.references import (
    COLON,
    DASHES,
    DECORATION,
    HASH,
    Reference,
    Scan,
    TooManyError,
    find_mentions,
    is_missing_link,
    scan_line,
)
from corral.core.chat.grammar import parse_message
from corral.core.wire.issues import NUMBERS_MAX

USAGE: Final = (
    "Nothing was started. Write the issues' numbers or links, and any instructions after a colon: "
    "`!issue 12 15: add tests`. `!issues` lists the tasks."
)
TOO_MANY: Final = f"Nothing was started, because `!issue` takes at most {NUMBERS_MAX} issues."
_WHICH_ISSUES: Final = (
    "Nothing was started. Which issues do you mean {where}? Write their numbers, ranges or links, "
    "and any instructions after a colon: `!issue 12 15-18: add tests`."
)
_ISSUE_OR_TEXT: Final = (
    "Nothing was started. Is {number} {where} an issue to do, or part of the instructions? "
    "Give an issue a line of its own, like the one before: `#{number}: add tests`. "
    "Instructions in a code block stay as they are."
)
_WHOSE_TEXT: Final = (
    "Nothing was started. Which issues is the text {where} for? Write it after their numbers and "
    "a colon: `12 15: add tests`."
)
_LIST_NUMBER: Final = (
    "Nothing was started. Is {number} {where} an issue, or only the number of a list's item? "
    "Write an issue as `#{number}`, and start a list at 1."
)
_LATE_COMMAND: Final = (
    "Nothing was started. Is the command {where} meant to run? Put `!project` or `!model` above "
    "`!issue`, and send any other in a message of its own."
)
_NOT_A_LIST: Final = (
    "Nothing was started. Did you mean `!issue {numbers}`, which hands issues over? "
    "To see the tasks, send `!issues`, `!issues all` or `!issues 12`."
)
ALL: Final = "all"  # as the argument of `!issues`

_COMMAND: Final = re.compile(rf"\A[^\S\n]*+!issue(?![\w-])[^\S\n]*+{COLON}?", re.IGNORECASE)
_SYMBOL: Final = "[\u2190-\u21ff\u25a0-\u2775\u2794-\u2bff\U0001f300-\U0001faff\ufe0f]"  # or emoji
_BULLET: Final = re.compile(
    rf"\s*+(?:[{DASHES}\u2022\u2023\u2043\u00b7\u30fb]|{_SYMBOL}++|(?:[*+]|[a-z][.)])(?=\s))?"
    r"\s*+(?:\[[ xX]\](?!\())?\s*+"
)
_ITEM_NUMBER: Final = re.compile(
    rf"\(?(\d{{1,9}}+)(?:\\?[.)\uff0e\uff09](?:\s++(?=\S)|(?={HASH}|[^\W\d]))|\ufe0f?\u20e3\s*+)"
)
_EMPTY_ITEM: Final = re.compile(r"(\d{1,9}+)[.)]\s*+\Z")
_LINE_END: Final = re.compile(rf"(?:[.!\u3002\uff01]|\s|{DECORATION}|{_SYMBOL})*+\Z")
_TEXT_START: Final = re.compile(rf"{COLON}(?:[*_]++(?=\s|\Z))?|[{DASHES}]{{1,2}}+(?=\s++\D)")
_ANYWAY: Final = re.compile(rf"\Aanyways?(?![^\W_])(?:\s|{DECORATION})*+", re.IGNORECASE)
_OPEN_LIST: Final = (",", "\uff0c", "\u3001", "&", " and")
# Within instructions, what looks like the start of another issue's.
_NEXT_GROUP: Final = re.compile(
    rf"(?:(?:{HASH}|/issues/|/work_items/)(\d{{1,10}}+)"
    rf"|(?:[,;.]|\band|\bissue)\s(\d{{1,10}}+)){DECORATION}{{0,3}}+\s?{COLON}(?!\d)",
    re.IGNORECASE,
)
# A number that may be an issue, or only a step or a status code.
_HEADING: Final = re.compile(rf"(?<![\w.:/])(\d{{1,10}}+)(?:\s?{COLON}|\s[{DASHES}]\s)(?!\d)")
_CODE_SPAN: Final = re.compile(r"`[^`]*+`")
_FENCE: Final = "```"
_LINKS_MAX: Final = 4 * NUMBERS_MAX


class Arguments(NamedTuple):
    """`issues` has each one's instructions. The numbers in `mentioned` stand only within text."""

    issues: dict[Reference, str]
    mentioned: tuple[int, ...] = ()
    anyway: frozenset[Reference] = frozenset()


def parse_command(message: str) -> Arguments | str:
    """Return the arguments of a whole `!issue` message, or the Markdown that says what is wrong."""
    lines = message.splitlines()
    parser = _Parser(has_lines=len(lines) > 1)
    try:
        for number, line in enumerate(lines, 1):
            parser.read_line(_COMMAND.sub("", line), number)
        return parser.finish()
    except TooManyError:
        return TOO_MANY
    except _UnclearError as error:
        return str(error)


def normalise_command(message: str) -> str:
    """Return the command with a space after its name, without which release 0.11 finds none."""
    return _COMMAND.sub("!issue ", message.lstrip())


def parse_selection(argument: str) -> str:
    """Return what an `!issues` asks for: `ALL`, numbers with spaces between, or else nothing."""
    if argument.strip(" :.!`*_\n").casefold() == ALL:
        return ALL
    arguments = parse_command(f"!issue {argument}")
    if isinstance(arguments, str) or any(
        one.repository or text for one, text in arguments.issues.items()
    ):
        return ""
    return " ".join(str(one.number) for one in arguments.issues)


def offer_command(argument: str) -> str:
    """Return the reply to an `!issues` with any other argument, which hands nothing over."""
    is_hand_over = isinstance(parse_command(f"!issue {argument}"), Arguments)
    return _NOT_A_LIST.format(numbers="…" if is_hand_over else "12 15")


def restore_links(message: str, links: Iterable[tuple[str, str]]) -> str:
    """Write into the text the links to issues that only its HTML has. Each is a URL and a label."""
    position = 0
    for url, shown in itertools.islice(links, _LINKS_MAX):
        label = shown.strip()
        if not is_missing_link(url, message):
            continue
        found = re.compile(rf"(?<!\w){re.escape(label)}(?!\w)").search(message, position)
        if label and found:
            link = f"[{re.sub(r'[][]', '', label)}]({url})"
            message = message[: found.start()] + link + message[found.end() :]
            position = found.start() + len(link)
    return message


def join_instructions(earlier: str, later: str) -> str:
    """Return the instructions of an issue that a command names twice."""
    return "\n\n".join(dict.fromkeys(filter(None, (earlier, later))))


def _scan_item(item: str) -> tuple[Scan, bool]:
    """Return the issues with which a line starts, and whether "anyway" follows them."""
    scan = scan_line(item)
    rest = _ANYWAY.sub("", scan.rest) if scan.references else scan.rest
    return scan._replace(rest=rest), rest != scan.rest


class _UnclearError(ValueError):
    """A line has no certain meaning. The message is the question."""


@dataclass
class _Group:
    references: list[Reference]
    depth: int  # the column of its line's bullet or list number, from 1; without one, 0
    lines: list[str] = field(default_factory=list)  # of its instructions; empty without a colon

    def may_continue(self, depth: int) -> bool:
        """Whether the next line may be an item of the instructions, though it names an issue."""
        announces = "".join(self.lines).rstrip().endswith((":", "\uff1a"))
        return announces or depth > self.depth


class _Parser:
    """Reads one command line by line. Its methods raise `_UnclearError` and `TooManyError`."""

    def __init__(self, *, has_lines: bool) -> None:
        self._has_lines = has_lines
        self._groups: list[_Group] = []
        self._seen: set[Reference] = set()
        self._anyway: set[Reference] = set()
        self._mentioned: list[int] = []
        self._where = ""
        self._item_numbers = {0}  # of the lists so far, which may be nested
        self._is_list_open = False  # the last line has ended with a comma
        self._is_wrapped = False  # the issues themselves are in a code block
        self._is_in_code = False
        self._mentioned_in_code: list[int] = []  # these count if the block is never closed

    def read_line(self, line: str, line_number: int) -> None:
        self._where = f"in line {line_number}" if self._has_lines else "here"
        text = self._groups[-1].lines if self._groups else []
        is_fence = line.lstrip().startswith(_FENCE)
        is_bare_fence = is_fence and not line.strip("` ")
        if is_bare_fence and not self._is_in_code and (self._is_wrapped or not text):
            self._is_wrapped = not self._is_wrapped
            return
        if text and (self._is_in_code or is_fence or not line.strip()):
            self._add_text(line)
            return
        item = self._remove_marker(line)
        depth = len(line) - len(line.lstrip()) + 1 if item.strip() != line.strip() else 0
        scan, is_anyway = _scan_item(item)
        text_start = _TEXT_START.match(scan.rest)
        if scan.references:
            if not (text_start or _LINE_END.match(scan.rest)):
                question = _ISSUE_OR_TEXT if text else _WHICH_ISSUES
                raise self._ask(question, scan.references[-1].number)
            if text and self._groups[-1].may_continue(depth):
                raise self._ask(_ISSUE_OR_TEXT, scan.references[0].number)
            self._add_group(_Group(scan.references, depth), is_anyway=is_anyway)
            self._mentioned += scan.mentioned
            self._is_list_open = not text_start and line.rstrip().endswith(_OPEN_LIST)
        elif text:
            self._continue_text(line)
            return
        elif text_start and self._groups:
            self._merge_bare_groups()
        elif not _LINE_END.match(scan.rest):
            is_prose = self._groups and not any(map(str.isdecimal, scan.rest))
            raise self._ask(_WHOSE_TEXT if is_prose else _WHICH_ISSUES)
        if text_start:
            self._start_text(scan.rest[text_start.end() :])

    def finish(self) -> Arguments | str:
        issues: dict[Reference, str] = {}
        for group in self._groups:
            text = "\n".join(group.lines).strip()
            for reference in group.references:
                issues[reference] = join_instructions(issues.get(reference, ""), text)
        numbers = {reference.number for reference in issues}
        in_text = (*self._mentioned, *self._mentioned_in_code)
        mentioned = dict.fromkeys(one for one in in_text if one not in numbers)
        return Arguments(issues, tuple(mentioned), frozenset(self._anyway)) if issues else USAGE

    def _remove_marker(self, line: str) -> str:
        """Return the line without its bullet, and without a number that continues a list."""
        if bullet := _BULLET.match(line):
            line = line[bullet.end() :]
        empty = _EMPTY_ITEM.match(line)  # a phone adds it after the last one
        if empty and self._groups and int(empty[1]) - 1 in self._item_numbers:
            if int(empty[1]) == 1:
                raise self._ask(_LIST_NUMBER, 1)
            return ""
        item = _ITEM_NUMBER.match(line)
        if item is None:
            return line
        number = int(item[1])
        if number - 1 not in self._item_numbers:
            raise self._ask(_LIST_NUMBER, number)
        self._item_numbers.add(number)
        return line[item.end() :]

    def _add_group(self, group: _Group, *, is_anyway: bool) -> None:
        self._seen.update(group.references)
        if len(self._seen) > NUMBERS_MAX:
            raise TooManyError
        if self._is_list_open:
            self._groups[-1].references += group.references
        else:
            self._groups.append(group)
        if is_anyway:
            self._anyway.update(self._groups[-1].references)

    def _merge_bare_groups(self) -> None:
        merged = self._groups.pop()
        while self._groups and not self._groups[-1].lines:
            merged.references[:0] = self._groups.pop().references
        self._groups.append(merged)

    def _start_text(self, text: str) -> None:
        self._is_list_open = False
        scan = scan_line(text)
        if scan.references and _LINE_END.match(scan.rest):  # "1: #901", or "12:15"
            raise self._ask(_ISSUE_OR_TEXT, scan.references[0].number)
        self._add_text(text)

    def _continue_text(self, line: str) -> None:
        """Add a line to the instructions. Below several groups, a paragraph may be for all."""
        if line.startswith("!") and parse_message(line).calls:
            raise self._ask(_LATE_COMMAND)
        lines = self._groups[-1].lines
        is_paragraph = len(lines) > 1 and not lines[-1].strip() and not line[0].isspace()
        if is_paragraph and len(self._groups) > 1:
            raise self._ask(_WHOSE_TEXT)
        self._add_text(line)

    def _add_text(self, text: str) -> None:
        self._groups[-1].lines.append(text)
        if text.count(_FENCE) % 2:
            self._is_in_code = not self._is_in_code
        prose = _CODE_SPAN.sub("", text)
        mentioned = [*find_mentions(text), *map(int, _HEADING.findall(prose))]
        if self._is_in_code:
            self._mentioned_in_code += mentioned
            return
        self._mentioned_in_code = []
        if other := _NEXT_GROUP.search(prose):
            raise self._ask(_ISSUE_OR_TEXT, int(other[1] or other[2]))
        self._mentioned += mentioned

    def _ask(self, question: str, number: int = 0) -> _UnclearError:
        return _UnclearError(question.format(where=self._where, number=number))
