"""Read configuration and secret files as editors save them: with a BOM, CRLF or as UTF-16.

Errors name the file and the cause. They never quote a value.
"""

import contextlib
import json
import os
import re
import shlex
from collections import Counter
from pathlib import Path
from typing import Any, Final

from corral.core.errors import ConfigError

FILE_MAX_BYTES: Final = 1_048_576
# Stripped from both ends of a secret. The NixOS modules' scripts strip the same characters.
PADDING: Final = " \t\r\n"
_SAVE_AS_UTF8: Final = "save the file as UTF-8"
_MISTAKES: Final = {
    "a Markdown code fence": "^```",
    "typographic quotes": "[\u201c\u201d\u201e\u2018\u2019]",
    "a no-break or zero-width space": "[\u00a0\u202f\u200b\ufeff]",
}
_JSON_MISTAKES: Final = {
    "a comment, which JSON does not allow": r"^[ \t]*(#|//|/\*)",
    "a trailing comma, which JSON does not allow": r",\s*[}\]]",
}


class FileError(ConfigError):
    """An unusable file. `problem` is the message without the path."""

    def __init__(self, path: Path, problem: str, hint: str = "") -> None:
        super().__init__(f"{path}: {problem}", hint=hint, ids={"path": str(path)})
        self.problem = problem


def find_encoding(data: bytes) -> str:
    """Return the encoding that a file's byte order mark names, or else UTF-8.

    `json` also guesses from leading NUL bytes. A damaged file has those too, so that is ignored.
    """
    encoding = json.detect_encoding(data)
    return encoding if encoding in {"utf-16", "utf-32"} else "utf-8"


def decode(data: bytes, errors: str = "strict", *, keep_newlines: bool = False) -> str:
    """Decode text, drop its byte order mark and convert line endings to LF."""
    text = data.decode(find_encoding(data), errors).removeprefix("\ufeff")
    if keep_newlines:
        return text
    return text.replace("\r\n", "\n").replace("\r", "\n")


def read_text(path: Path, max_bytes: int = FILE_MAX_BYTES, *, keep_newlines: bool = False) -> str:
    """Read a text file. Raises `FileError`; its `__cause__` is the `OSError`, if there was one."""
    try:
        with path.open("rb") as file:
            data = file.read(max_bytes + 1)
    except OSError as error:
        reason = os.strerror(error.errno) if error.errno else type(error).__name__
        raise FileError(
            path, f"cannot be read: {reason}", "check the path and its permissions"
        ) from error
    if len(data) > max_bytes:
        raise FileError(path, f"is longer than {max_bytes} bytes")
    try:
        text = decode(data, keep_newlines=keep_newlines)
    except UnicodeDecodeError as error:
        raise FileError(path, f"is not UTF-8 at byte {error.start}", _SAVE_AS_UTF8) from None
    if "\0" in text:
        raise FileError(path, "contains NUL bytes: it is binary or UTF-16", _SAVE_AS_UTF8)
    return text


def read_secret(path: Path, max_bytes: int = FILE_MAX_BYTES, *, allow_empty: bool = False) -> str:
    """Read a password or token: one line, without the white space around it."""
    secret = read_text(path, max_bytes).strip(PADDING)
    hint = "the file must hold only the secret, on one line"
    if not secret and not allow_empty:
        raise FileError(path, "is empty", hint)
    if "\n" in secret:
        raise FileError(path, "has more than one line", hint)
    if not (secret[:1] + secret[-1:]).isprintable():
        problem = "starts or ends with an invisible character, such as a no-break space"
        raise FileError(path, problem, hint)
    return secret


def read_toml(path: Path, max_bytes: int = FILE_MAX_BYTES) -> dict[str, Any]:
    """Read a TOML file, whatever its name."""
    return _parse_object(path, read_text(path, max_bytes), toml=True)


def read_config(path: Path) -> dict[str, Any]:
    """Read a TOML or JSON object. If the suffix names neither, a leading `{` means JSON."""
    text = read_text(path)
    suffix = path.suffix.lower()
    braced = text.lstrip().startswith("{")
    if suffix in {".yaml", ".yml"} and not braced:
        raise FileError(path, "YAML is not supported", "write the file as TOML or JSON")
    is_json = braced or suffix == ".json"
    return _parse_object(path, text, toml=not is_json)


def syntax_hint(text: str, *, toml: bool = False) -> str:
    """Name a common editing mistake that may explain a syntax error, or return ""."""
    mistakes = _MISTAKES if toml else _JSON_MISTAKES | _MISTAKES
    for name, pattern in mistakes.items():
        if match := re.search(pattern, text, re.MULTILINE):
            line = text.count("\n", 0, match.start()) + 1
            return f"line {line} contains {name}"
    return ""


def _parse_object(path: Path, text: str, *, toml: bool) -> dict[str, Any]:
    import tomllib  # here, to keep it out of an idle runner's memory

    def unique_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        for key, count in Counter(key for key, _ in pairs).items():
            if count > 1:
                raise ConfigError(f"{key}: appears twice", hint=f"in {path}", ids={"key": key})
        return dict(pairs)

    try:
        content = tomllib.loads(text) if toml else json.loads(text, object_pairs_hook=unique_keys)
    except json.JSONDecodeError as error:
        problem = f"not valid JSON: {error.msg} at line {error.lineno}, column {error.colno}"
    except tomllib.TOMLDecodeError as error:
        problem = f"not valid TOML: {error}"
    except ValueError:
        problem = "contains a number with too many digits"
    except RecursionError:
        problem = "nested too deeply"
    else:
        if isinstance(content, dict):
            return content
        problem = "must be an object with the settings as its keys"
    raise FileError(path, problem, syntax_hint(text, toml=toml))


def describe_loss(path: Path) -> str:
    """Return "is missing" or "is empty" for a file or folder, and otherwise "".

    A path that cannot be read is left to its reader, whose error names the cause.
    """
    try:
        is_empty = not any(path.iterdir()) if path.is_dir() else not path.stat().st_size
    except FileNotFoundError:
        return "is missing"
    except OSError:
        return ""
    return "is empty" if is_empty else ""


def sync_folder(folder: Path) -> None:
    """Make the names in a folder durable."""
    sync_path(folder, os.O_DIRECTORY)


def sync_path(path: Path, flags: int = 0) -> None:
    """Flush a file or folder to disk."""
    descriptor = os.open(path, os.O_RDONLY | flags)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def parse_env(text: str) -> dict[str, str]:
    """Parse `[export] NAME=value` lines with shell quoting. Other lines are ignored."""
    variables = {}
    for line in text.splitlines():
        lexer = shlex.shlex(line, posix=True)
        # shlex would also start a comment inside a word, and so cut a password at its `#`.
        lexer.whitespace_split = True
        lexer.commenters = ""
        words: list[str] = []
        with contextlib.suppress(ValueError):  # an unclosed quote, usually in a comment
            for word in lexer:
                if word.startswith("#"):
                    break
                words.append(word)
        # `export` takes several assignments. Without it, only the first word counts.
        is_export = words[:1] == ["export"]
        assignments = words[1:] if is_export else words[:1]
        for word in assignments:
            name, equals, value = word.partition("=")
            if equals:
                variables[name] = value
    return variables
