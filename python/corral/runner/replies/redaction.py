"""Find the values of an agent's credentials, and replace them in what it writes.

Files are never rewritten, which would damage them: one that contains a secret is withheld.
This stops accidents, such as a printed environment. An agent that encodes a secret gets past it.
"""

import contextlib
import json
import os
import re
import stat
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote

from corral.core.files import decode
from corral.core.wire.attachments import LABEL_MAX_CHARS, Attachment
from corral.runner.vendors.registry import VENDORS
from corral.runner.vendors.system_prompt import SYSTEM_VARIABLE

MASK = b"[redacted]"
WITHHELD = "it contains one of the agent's secrets"
SECRET_MIN_CHARS = 8
PREFIX_SHOWN_MAX_BYTES = 3  # of a secret that unfinished text may end in
FILE_MAX_BYTES = 64 * 1024
LOGIN_FILES = tuple(file for vendor in VENDORS for file in vendor.login_files)

_SECRET_NAME = re.compile(
    r"(key|token|secret|passw(or)?d|passphrase|credentials?|authorization|cookie|(\A|_)(auth|pass|pat)"
    r"|_pwd|\Aaccess|\Arefresh)([_-](file|id|\d+))?\Z",
    re.IGNORECASE,
)
_RANDOM_RUN = re.compile(r"(?=[A-Za-z]*\d)(?=\d*[A-Za-z])[A-Za-z\d]{20}")
_URL_PASSWORD = re.compile(r"://[^/:@\s]*:([^/@\s]+)@")
_URL_LOGIN = re.compile(
    r"([a-z][\w+.-]{0,63})://([^/:@\s]*):([^/@\s]+)@[^/?\s]*/?([^/?#\s'\"]*)", re.IGNORECASE
)
_NAME_PAIR = re.compile(
    r"(?:user(?:name)?|db|database|dbname)=['\"]?([a-z_-]+)(?![^\s;&,'\"])", re.IGNORECASE
)
_URL_PART = re.compile(r"[^/@?&=\s]+")
# In headers, connection strings and queries.
_PAIR = re.compile(r"(?<![\w-])([\w-]++)(?:=|: *)(?!//)(?:Bearer |Basic )?([^\s;&,]+)")
_ASSIGNMENT = re.compile(
    r"""(?:export\s+)?["']?([\w.-]+)["']?\s*[=:]\s*(?:"(.*)"|'(.*)'|(.*?)(?:\s#|\Z))"""
)
# A word, alone or as all that a line assigns.
_WORD_VALUE = re.compile(
    r"""(?:(?:export\s+)?["']?[\w.-]+["']?\s*[=:]\s*)?["']?([^\W\d_]{1,20})["']?,?"""
)
_VARIABLE_NAME = re.compile(r"[A-Z]+(_[A-Z]+)+")  # as in Codex's `env_key`


class Secrets:
    """The secrets in an agent's variables, login files and `files`, and in its MCP settings."""

    def __init__(
        self, environment: Mapping[str, str], files: Iterable[Path] = (), settings: object = None
    ) -> None:
        # A system prompt has what the model is meant to say, such as a link with a random id.
        environment = {name: text for name, text in environment.items() if name != SYSTEM_VARIABLE}
        self._files = list(files)
        self._values: list[bytes] = []  # longest first, because one may contain another
        self._public = set(_find_public(json.dumps(settings, default=str)))
        for name, value in environment.items():
            self._public.update(_find_public(f"{name}={value}"))
        self._files += [file.locate_folder(environment) / file.name for file in LOGIN_FILES]
        if directory := environment.get("CREDENTIALS_DIRECTORY"):
            with contextlib.suppress(OSError):
                self._files += Path(directory).iterdir()
        self._add(_find_in_json(settings))
        for name, value in environment.items():
            is_path = value.startswith("/") and os.access(value, os.F_OK)
            if not is_path:
                self._add(_find_in_value(name, value))
            elif _SECRET_NAME.search(name):
                self._files.append(Path(value))

    @property
    def longest_bytes(self) -> int:
        return len(self._values[0]) if self._values else 0

    def list_files(self) -> list[Path]:
        """Return the files that may hold a secret. Not all of them need exist."""
        return list(self._files)

    def list_values(self, max_bytes: int) -> list[str]:
        """Return the shortest that fit into that much JSON, with the longest of them first."""
        values: list[str] = []
        for value in reversed(self._values):
            text = value.decode(errors="replace")
            max_bytes -= len(json.dumps([text]))
            if max_bytes >= 0:
                values.insert(0, text)
        return values

    def reload(self) -> None:
        """Read the files again, because logins are refreshed. Earlier values stay secret."""
        for path in self._files:
            with contextlib.suppress(OSError, RecursionError):
                text = _read_file(path)
                self._public.update(_find_public(text))
                self._add(_find_in_value("secret", text))

    def add_private_texts(self, texts: Iterable[str], plain_words: Collection[str] = ()) -> None:
        """Add files such as `.env`, which mix secrets with ordinary words such as `localhost`.

        `plain_words` are no secrets of these files. One that is also the agent's key stays secret.
        """
        secrets: set[str] = set()
        for text in texts:
            secrets |= set(_find_in_text(text)) - set(_find_public(text))
        self._add(secret for secret in secrets if not _has_only_words(secret, plain_words))

    def is_in_file(self, item: Attachment) -> bool:
        return item.kind == "base64" and any(value in item.body for value in self._values)

    def redact(self, data: bytes) -> bytes:
        for value in self._values:
            data = data.replace(value, MASK)
        return data

    def redact_json(self, value: Any) -> Any:
        """Redact every string, so that later escaping or cutting cannot hide a secret from us."""
        match value:
            case str():
                encoded = value.encode(errors="surrogatepass")
                return self.redact(encoded).decode(errors="surrogatepass")
            case list():
                return [self.redact_json(item) for item in value]
            case dict():
                return {self.redact_json(k): self.redact_json(v) for k, v in value.items()}
        return value

    def redact_attachment(self, item: Attachment) -> Attachment:
        if item.kind == "data":  # replacing bytes could break its syntax
            data = self.redact_json(json.loads(item.body))
            body = json.dumps(data, ensure_ascii=False, separators=(",", ":")).encode()
        else:
            body = self.redact(item.body)
        name = self.redact_json(item.name)[:LABEL_MAX_CHARS]
        media_type = self.redact_json(item.media_type)[:LABEL_MAX_CHARS]
        return replace(item, body=body, name=name, media_type=media_type)

    def safe_length(self, text: bytearray) -> int:
        """Return the length of unfinished text without the beginning of a secret at its end."""
        length = len(text)
        for value in self._values:
            prefix = value[: PREFIX_SHOWN_MAX_BYTES + 1]
            at = text.find(prefix, max(len(text) - len(value), 0))
            while at >= 0:
                if value.startswith(text[at:]):
                    length = min(length, at)
                at = text.find(prefix, at + 1)
        return length

    def _add(self, secrets: Iterable[str]) -> None:
        """Add each secret as it is, and as it appears in a URL and in a JSON string."""
        forms: set[bytes] = set()
        for secret in secrets:
            if len(secret) >= SECRET_MIN_CHARS:
                raw = secret.encode(errors="replace")
                forms.add(raw)
                forms.add(quote(raw, safe="").encode())
                forms.add(json.dumps(secret)[1:-1].encode())
        public = {word.encode(errors="replace") for word in self._public}
        self._values = sorted(forms.union(self._values) - public, key=len, reverse=True)


def add_withheld_note(text: bytes, name: str) -> bytes:
    """Append the note that a file was not sent. The result still has to be redacted."""
    label = " ".join(name.replace("`", "'").split()) or "A file"
    note = f"(`{label}` was not sent: {WITHHELD}.)".encode(errors="replace")
    return text.rstrip() + b"\n\n" + note if text.strip() else note


def list_plain_words(text: str) -> list[str]:
    """Return the values of a private file that are single words, such as `password`."""
    return sorted(set(map(_read_plain_word, _find_in_text(text))) - {""})


def _read_plain_word(secret: str) -> str:
    """Letters in mixed case are random."""
    match = _WORD_VALUE.fullmatch(secret.strip())
    word = match[1] if match else ""
    return word if word in (word.lower(), word.upper(), word.capitalize()) else ""


def _has_only_words(secret: str, words: Collection[str]) -> bool:
    return all(_read_plain_word(line) in words for line in secret.splitlines() if line.strip())


def _find_public(text: str) -> Iterator[str]:
    """Yield what is no secret even as a password: names, as in `postgres://postgres:postgres@db`."""
    for scheme, user, password, database in _URL_LOGIN.findall(text):
        names = {*scheme.split("+"), scheme, unquote(user), unquote(database)}
        if unquote(password) in names and not _RANDOM_RUN.search(password):
            yield from (password, unquote(password))
    yield from _NAME_PAIR.findall(text)


def _find_in_value(name: str, value: str) -> Iterator[str]:
    """Yield what looks secret in a value, judged by its form and by its name."""
    value = value.strip()
    for password in _URL_PASSWORD.findall(value):
        yield from (password, unquote(password))
    if value.startswith("{"):
        with contextlib.suppress(ValueError, RecursionError):
            yield from _find_in_json(json.loads(value))
            return
    yield from (text for key, text in _PAIR.findall(value) if _SECRET_NAME.search(key))
    if "://" in value:
        parts = _URL_PART.findall(value)
        yield from (part for part in parts if "." not in part and _RANDOM_RUN.search(part))
    is_phrase_or_path = re.search(r"\s|\A/|://|:/", value)
    is_random = not is_phrase_or_path and _RANDOM_RUN.search(value)
    has_secret_name = _SECRET_NAME.search(name) and not _names_variable(name, value)
    if is_random or has_secret_name:
        yield from _split_secret(value)


def _find_in_text(text: str) -> Iterator[str]:
    """Yield the possible secrets of a private file: all of it, its keys and its values."""
    yield text.strip()
    if text.lstrip().startswith("{"):
        yield from _find_in_value("", text)
    for key in re.findall(r"PRIVATE KEY-----([^-]+)", text):
        yield from key.replace("\\n", "\n").split()
    for line in map(str.strip, text.splitlines()):
        yield from _find_in_value("", line)
        if match := _ASSIGNMENT.match(line):
            name, double_quoted, single_quoted, unquoted = match.groups()
            value = double_quoted or single_quoted or unquoted or ""
            yield from _find_in_value(name, value)
            if value and name.isupper():
                yield line


def _names_variable(name: str, value: str) -> bool:
    """Whether the value is only the name of a variable that holds a secret."""
    return "env" in name.lower() and bool(_VARIABLE_NAME.fullmatch(value))


def _find_in_json(value: object, name: str = "") -> Iterator[str]:
    match value:
        case str():
            yield from _find_in_value(name, value)
        case list() | tuple():
            for item in value:
                yield from _find_in_json(item, name)
        case dict():
            for key, item in value.items():
                yield from _find_in_json(item, key)


def _read_file(path: Path) -> str:
    status = path.stat()
    if not stat.S_ISREG(status.st_mode) or status.st_size > FILE_MAX_BYTES:
        return ""
    return decode(path.read_bytes(), "replace", keep_newlines=True)


def _split_secret(value: str) -> Iterator[str]:
    """Yield the parts that may appear alone: a key's lines, or what follows `Bearer` or `NAME=`."""
    for line in map(str.strip, value.splitlines()):
        if not line.startswith(("-----", "# ")):
            yield line
            yield re.sub(r"\A(Bearer |Basic |[A-Z_]+=)", "", line).strip("'\"")
