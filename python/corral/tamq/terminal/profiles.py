"""Profiles: regular expressions that describe a program's composer, status line and title.

Agents indent the transcript, so a pattern for a status line is anchored at the left margin, where
no message or answer can appear. If an agent changes its interface, messages wait with the reason
`no_composer` or `draft`. Recorded screens are in tests/unit/tamq/terminal/screens.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, fields
from enum import StrEnum
from pathlib import Path
from typing import Any, Final

from corral.core import files
from corral.core.errors import ConfigError

PATTERN_MAX_CHARS: Final = 500
FILE_MAX_BYTES: Final = 65_536
SUBMIT_DELAY_MAX_MS: Final = 2_000


class Layout(StrEnum):
    """How to find the composer."""

    LINE = "line"  # the cursor's line, after a prompt
    BOX = "box"  # between the last two rules; its first line begins with the prompt
    TAIL = "tail"  # from the last line that begins with the prompt to the footer
    CURSOR = "cursor"  # from the prompt above the cursor to the next rule or the last block of rows
    GUTTER = "gutter"  # the prompt-prefixed rows above the last rule, except the last one


@dataclass(frozen=True)
class Profile:
    """The keys are documented in the README beside this file."""

    name: str
    layout: Layout
    prompt: re.Pattern[str]
    rule: re.Pattern[str] | None = None
    footer: re.Pattern[str] | None = None
    busy: re.Pattern[str] | None = None
    dialog: re.Pattern[str] | None = None
    collapsed: re.Pattern[str] | None = None
    submits: bool = True
    bracketed: bool = False
    submit_delay_ms: int = 300
    busy_footer: re.Pattern[str] | None = None
    title_busy: re.Pattern[str] | None = None
    title_dialog: re.Pattern[str] | None = None
    placeholder: re.Pattern[str] | None = None
    scrolled: re.Pattern[str] | None = None
    start_screen: bool = False


_CHOICE: Final = r"^\s*[❯›>]\s*\d+[.)]\s"  # the selected line of a menu
_SPINNER: Final = r"[\u2801-\u28ff◐◓◑◒]"
_RULE: Final = re.compile(r"[─━]{10,}|[─━]+ .* [─━]+$")  # with or without a label in it
_INTERRUPT_HINT: Final = r"(?:^ +|· )esc to interrupt(?=$|  | ·)"

SHELL: Final = Profile(
    name="shell",
    layout=Layout.LINE,
    # Matches up to the first prompt terminator. A ">" alone or after only words ("> ", "dquote> ")
    # is a continuation prompt, which means that a user has a draft.
    prompt=re.compile(r"(?:[^$#%❯➜>]*[$#%❯➜]|(?=[^>]*[^\w\s>])[^$#%❯➜>]*\S>)(?:\s|$)"),
    submits=False,
)
PLAIN: Final = Profile(
    name="plain",
    layout=Layout.LINE,
    prompt=re.compile(r"(?:[>»›❯:?]+ ?)?"),
    dialog=re.compile(r"\([yY]/[nN]\)|\[[yY]/[nN]\]|" + _CHOICE, re.MULTILINE),
)
CLAUDE_CODE: Final = Profile(
    name="claude-code",
    layout=Layout.BOX,
    prompt=re.compile(r"[❯>](?:\s|$)"),
    rule=_RULE,
    scrolled=re.compile(r"↑ ?\d+"),
    title_busy=re.compile(f"^{_SPINNER} "),
    busy=re.compile(r"^ ?[·✢✳✶✻✽∗*] \S[^·\n]*…", re.MULTILINE),
    busy_footer=re.compile(_INTERRUPT_HINT, re.MULTILINE),
    dialog=re.compile(
        rf"{_CHOICE}|\bDo you want to\b|\b[Ee]sc to (?:cancel|exit|go back|decline)\b"
        r"|\bEnter to \w+|\benter to (?:confirm|select|continue)\b",
        re.MULTILINE,
    ),
    collapsed=re.compile(r"\[Pasted text #\d+(?: \+(?P<lines>\d+) lines?)?\]"),
    bracketed=True,
)
CODEX: Final = Profile(
    name="codex",
    layout=Layout.TAIL,
    prompt=re.compile(r"[›▌](?:\s|$)"),
    # Hints and a status line, below the composer; never the line that ends a message.
    footer=re.compile(
        r"\s+(?!\[end of TAMQ)\S?.*(?:\? for shortcuts| · |context left|% left|⏎ send|newline"
        r"|\b(?:esc|tab|f\d+|enter|ctrl \+ \w) to |⌃|ctrl\+|\besc (?:close|back)\b)"
    ),
    rule=_RULE,
    scrolled=re.compile("↑$"),
    title_busy=re.compile(f"^{_SPINNER} "),
    title_dialog=re.compile(r"^\[ . \] Action Required"),
    busy=re.compile(
        r"^ ?[^\s›▌].* \(\d+[hms][^()\n]*[Ee]sc to interrupt\)(?![\s\S]*Worked for)", re.MULTILINE
    ),
    # Hints count only in the last row: the status line above it quotes the first message.
    busy_footer=re.compile(rf"{_INTERRUPT_HINT}.*\Z", re.MULTILINE),
    dialog=re.compile(
        rf"{_CHOICE}|\b(?:Press enter to \w+|enter to (?:submit|select|confirm)"
        r"|esc to (?:cancel|go back|dismiss))\b.*\Z",
        re.IGNORECASE | re.MULTILINE,
    ),
    collapsed=re.compile(r"\[Pasted Content (?P<chars>\d+) chars\](?: #\d+)?"),
    bracketed=True,
)
GEMINI: Final = Profile(
    name="gemini",
    layout=Layout.CURSOR,
    prompt=re.compile(r" ?[>*](?:\s|$)"),
    rule=re.compile(r"[─▀▄]{10,}|[╭╰]─"),
    placeholder=re.compile("Type your message or|Press '.+' for [A-Z]+ mode"),
    title_busy=re.compile("^[✦⏲] "),
    title_dialog=re.compile("^✋ "),
    busy=re.compile(f"^ {_SPINNER} .*", re.MULTILINE),
    dialog=re.compile(r"^ ?│ +● +\d+\. |\(Press Esc to close\)", re.MULTILINE),
    collapsed=re.compile(
        r"\[Pasted Text: (?:(?P<lines>\d+) lines|(?P<chars>\d+) chars)(?: #\d+)?\]"
    ),
    bracketed=True,
)
OPENCODE: Final = Profile(
    name="opencode",
    layout=Layout.GUTTER,
    prompt=re.compile(r" *┃"),
    rule=re.compile(r" *╹▀{10,}"),
    placeholder=re.compile(r"Ask anything(?:…|\.\.\.)"),
    busy_footer=re.compile(r"\besc (?:again to )?interrupt\b|[■⬝]{8}"),
    dialog=re.compile(
        r"△ Permission required|┃  Shell\b|\bexit shell mode\b|\w {8,}esc(?:$|  )", re.MULTILINE
    ),
    collapsed=re.compile(r"\[Pasted ~(?P<lines>\d+) lines\]"),
    bracketed=True,
    start_screen=True,
)
# Only these names are reserved. An operator's file may override the other built-in profiles.
_RESERVED: Final = frozenset(profile.name for profile in (SHELL, PLAIN, CLAUDE_CODE, CODEX))
BUILT_IN: Final[Mapping[str, Profile]] = {
    profile.name: profile for profile in (SHELL, PLAIN, CLAUDE_CODE, CODEX, GEMINI, OPENCODE)
}


_SHELLS: Final = ("sh", "bash", "dash", "ash", "zsh", "ksh", "mksh", "fish", "csh", "tcsh")
_PROGRAMS: Final[Mapping[str, str]] = {
    **dict.fromkeys(_SHELLS, SHELL.name),
    "claude": CLAUDE_CODE.name,
    "codex": CODEX.name,
    "gemini": GEMINI.name,
    "opencode": OPENCODE.name,
}


def default_profile(program: str) -> str:
    """Return the profile for a program name, a path or a login shell's `-bash`.

    nixpkgs wrappers are named `.claude-wrapped` or `.claude-unwrapped`, cut to 15 bytes.
    """
    name = program.rpartition("/")[2].removeprefix("-")
    unwrapped = re.sub(r"^\.+(.+?)-(?:un)?wrap.*", r"\1", name)
    return _PROGRAMS.get(unwrapped, PLAIN.name)


def load(path: Path) -> dict[str, Profile]:
    """Return the built-in profiles and one for each table of a TOML file. Raises `ConfigError`."""
    tables = files.read_toml(path, FILE_MAX_BYTES)
    return dict(BUILT_IN) | {name: parse(name, table) for name, table in tables.items()}


def parse(name: str, table: object) -> Profile:
    """Build a profile from its TOML table. Raises `ConfigError` naming the key."""
    if name in _RESERVED:
        raise ConfigError(f"{name}: is a built-in profile", hint="give yours another name")
    if not isinstance(table, Mapping):
        raise ConfigError(f"{name}: must be a table")
    known = {field.name for field in fields(Profile)} - {"name"}
    if unknown := set(table) - known:
        key = min(unknown)
        raise ConfigError(f"{name}.{key}: unknown key", hint=f"use {', '.join(sorted(known))}")
    for key in ("layout", "prompt"):
        if key not in table:
            raise ConfigError(f"{name}.{key}: is missing")
    values: dict[str, Any] = {key: _value(name, key, table[key]) for key in table}
    profile = Profile(name=name, **values)
    if profile.layout in {Layout.BOX, Layout.GUTTER} and profile.rule is None:
        raise ConfigError(f"{name}.rule: is missing", hint=f"the layout {profile.layout} needs it")
    return profile


def _value(name: str, key: str, value: object) -> object:
    """Validate and convert one key's value. Any key that is not named here is a pattern."""
    match key, value:
        case "layout", _:
            if isinstance(value, str) and value in set(Layout):
                return Layout(value)
            problem = f"must be one of {', '.join(Layout)}"
        case (("submits" | "bracketed" | "start_screen"), bool()):
            return value
        case (("submits" | "bracketed" | "start_screen"), _):
            problem = "must be true or false"
        case "submit_delay_ms", _:
            digits = str(value).strip()
            if re.fullmatch("[0-9]{1,9}", digits) and int(digits) <= SUBMIT_DELAY_MAX_MS:
                return int(digits)
            problem = f"must be 0 to {SUBMIT_DELAY_MAX_MS}, a whole number of milliseconds"
        case _, str() if len(value) <= PATTERN_MAX_CHARS:
            try:
                return re.compile(value, re.MULTILINE)
            except re.error as error:
                problem = f"not a regular expression: {error}"
        case _:
            problem = f"must be a string of at most {PATTERN_MAX_CHARS} characters"
    raise ConfigError(f"{name}.{key}: {problem}")
