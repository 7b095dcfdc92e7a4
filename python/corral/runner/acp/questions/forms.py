"""An agent's own questions (`elicitation/create`). A form is asked one field at a time."""

import asyncio
import math
import re
from collections.abc import Mapping
from typing import Any

from corral.core.shapes import as_list, as_object
from corral.core.text import join_paragraphs
from corral.core.wire.attachments import Attachment
from corral.runner.acp.questions import approvals
from corral.runner.replies.choices import (
    LABEL_MAX_CHARS,
    Choice,
    escape,
    find_choice,
    format_choices,
)
from corral.runner.replies.markdown import format_duration, shorten
from corral.runner.vendors.default import AsyncForm, Mark
from corral.runner.vendors.registry import VENDORS, has_mark

FIELDS_MAX = 64
SKIP = "skip"
# Claude and Codex follow a list of options with a text field for an answer in one's own words.
_OWN_WORDS_SUFFIXES = ("_custom", "_note", "_other")
_NO_OPTION = "None of the above"  # Codex requires this option beside such an answer
_INTEGER = re.compile(r"[-+]?\d{1,18}")
_NUMBER = re.compile(r"[-+]?\d{1,18}(\.\d{1,18})?")
_HINTS = {
    "boolean": "**yes** or **no**",
    "integer": "a whole number",
    "number": "a number",
    "string": "your answer",
}


class Form:
    """`allowed` is done once it has a response. The agent waits for that, unless `is_async`."""

    def __init__(self, request: Mapping[str, Any]) -> None:
        self.allowed: asyncio.Future[bool] = asyncio.Future()
        self.outlives_prompt = False
        self.was_read = False  # its chat still shows the whole message
        self.response: dict[str, object] = {"action": "cancel"}
        schema = as_object(request.get("requestedSchema"))
        properties = as_object(schema.get("properties"))
        self._fields = {key: as_object(field) for key, field in properties.items()}
        self._required = as_list(schema.get("required"))
        self._async = _read_async_form(request)
        self.is_async = self._async is not None
        message = None if self.is_async else request.get("message")  # it claims to be working
        self._message = str(message or "The agent has a question.")
        self._is_form = request.get("mode", "form") == "form"
        self._own_words = _pair_own_words(self._fields)
        self._keys = [key for key in self._fields if key not in self._own_words.values()]
        self._answered = 0  # how many of `_keys`, which are asked in order
        self._content: dict[str, object] = {}  # the answers so far, by field

    @property
    def can_be_asked(self) -> bool:
        """A room is no place to type a secret, or to follow a login link."""
        return (
            self._is_form
            and len(self._keys) <= FIELDS_MAX
            and not any(_is_secret(field) for field in self._fields.values())
        )

    @property
    def echo(self) -> str:
        """The agent's text that only repeats the form. Empty if the form would shorten it."""
        echo = self._async.echo if self._async else ""
        has_lines = any("\n" in str(field.get("title")) for field in self._fields.values())
        is_cut = any(len(line) > LABEL_MAX_CHARS for line in echo.split("\n"))
        return "" if has_lines or is_cut else echo

    def format_answers(self) -> str:
        """Return the answers as a message that quotes each question."""
        paragraphs = []
        for key in self._keys:
            title = " ".join(str(self._fields[key].get("title") or key).split())
            own_words = self._content.get(self._own_words.get(key, key))
            paragraphs += [f"> {title}", str(own_words or self._content.get(key, "(skipped)"))]
        return "\n\n".join(paragraphs)

    def describe(self, left_s: float, explanation: str) -> tuple[str, list[Attachment]]:
        """Return the next field's question as Markdown."""
        message, attached = shorten(self._message, "question.md")
        if self.was_read and len(message) > LABEL_MAX_CHARS:
            message = "The question is above."
            attached = []
        if self._answered:  # only the first field's question has the message
            message = ""
            attached = []
        paragraphs = [explanation, message]
        if not self._keys:
            paragraphs.append("Reply **yes** or **no**.")
        else:
            key = self._keys[self._answered]
            field = self._fields[key]
            title = f"**{escape(str(field.get('title') or key))}**"
            if len(self._keys) > 1:
                title += f" ({self._answered + 1} of {len(self._keys)})"
            if description := field.get("description"):
                title += f": {escape(str(description))}"
            options = format_choices(_list_choices(field))
            paragraphs += [title, options, f"Reply with {self._describe_input(key)}, or **skip**."]
        paragraphs[-1] += f" The agent stops waiting in {format_duration(left_s)}."
        return join_paragraphs(*paragraphs), attached

    def answer(self, answer: bytes, agent: str) -> str | None:
        """Apply an answer. If it does not fit, return the sentence that says so."""
        text = approvals.remove_mentions(answer.decode(errors="replace"), agent)
        skipped = text.casefold().rstrip(".!") == SKIP
        if not self._keys:
            accepted = False if skipped else approvals.parse_decision(answer, agent)
            if accepted is None:
                return approvals.UNCLEAR
            self._finish(accepted=accepted)
            return None
        key = self._keys[self._answered]
        field = self._fields[key]
        if skipped and not find_choice(_list_choices(field), text):
            if key in self._required:  # the form cannot be accepted without it
                self._finish(accepted=False)
                return None
        elif (value := _parse_value(field, text)) is not None:
            self._content[key] = value
        elif text and key in self._own_words and not text.isdecimal():
            self._content[self._own_words[key]] = text
            if find_choice(_list_choices(field), _NO_OPTION):
                self._content[key] = _NO_OPTION
        else:
            return "That answer does not fit the question."
        self._answered += 1
        if self._answered == len(self._keys):
            self._finish(accepted=bool(self._content))
        return None

    def _finish(self, *, accepted: bool) -> None:
        if not accepted:
            self.response = {"action": "decline"}
        elif self._async:
            self.response = self._async.receipt
        else:
            self.response = {"action": "accept", "content": self._content}
        self.allowed.set_result(accepted)

    def _describe_input(self, key: str) -> str:
        field = self._fields[key]
        if not _list_choices(field):
            hint = _HINTS.get(str(field.get("type")), _HINTS["string"])
        elif field.get("type") == "array":
            hint = "one or more options, separated by commas"
        else:
            hint = "an option's number or name"
        low, high = _read_bounds(field)
        unit = " characters" if field.get("type") == "string" else ""
        if math.isfinite(low):
            hint += f", at least {low}{unit}"
        if math.isfinite(high):
            hint += f", at most {high}{unit}"
        if key in self._own_words:
            hint += ", your own words"
        return hint


def _read_async_form(request: Mapping[str, Any]) -> AsyncForm | None:
    for vendor in VENDORS:
        if form := vendor.read_async_form(request):
            return form
    return None


def _pair_own_words(fields: Mapping[str, Mapping[str, Any]]) -> dict[str, str]:
    """Map each field with options to the field that takes an answer in one's own words."""
    pairs = {}
    for key, field in fields.items():
        for suffix in _OWN_WORDS_SUFFIXES:
            if _list_choices(field) and key + suffix in fields:
                pairs[key] = key + suffix
    return pairs


def _list_choices(field: Mapping[str, Any]) -> list[Choice]:
    """Return a field's options, which the schema lists either with titles or as an `enum`."""
    field = as_object(field.get("items")) or field
    titled = []
    for option in map(as_object, as_list(field.get("oneOf") or field.get("anyOf"))):
        value = option.get("const")
        if isinstance(value, str):
            title = str(option.get("title") or value)
            titled.append(Choice(value, title, str(option.get("description") or "")))
    if titled:
        return titled
    return [Choice(str(value), str(value)) for value in as_list(field.get("enum"))]


def _parse_value(field: Mapping[str, Any], text: str) -> object:
    """Return the field's value, or None if the text is not a valid one."""
    choices = _list_choices(field)
    kind = field.get("type")
    low, high = _read_bounds(field)
    if choices and kind == "array":
        values = _parse_selection(choices, text)
        return values if values and low <= len(values) <= high else None
    if choices:
        choice = find_choice(choices, text)
        return choice.value if choice else None
    if kind == "boolean":
        bare = approvals.is_bare(text.encode(), "")
        return approvals.parse_decision(text.encode(), "") if bare else None
    if kind in ("integer", "number"):
        pattern = _NUMBER if kind == "number" else _INTEGER
        if not pattern.fullmatch(text):
            return None
        number = float(text) if "." in text else int(text)
        return number if low <= number <= high else None
    return text if text and low <= len(text) <= high else None


def _parse_selection(choices: list[Choice], text: str) -> list[str]:
    """Return the values of the options that the text names, or none if any part names none."""
    if choice := find_choice(choices, text):  # an option's own name may have a comma
        return [choice.value]
    has_only_numbers = re.fullmatch(r"[\d ]+", text)
    parts = text.split() if has_only_numbers else re.split(r"[,\n]| and ", text)
    values = []
    for part in parts:
        if not part.strip():
            continue
        choice = find_choice(choices, part)
        if choice is None:
            return []
        values.append(choice.value)
    return list(dict.fromkeys(values))


def _read_bounds(field: Mapping[str, Any]) -> tuple[float, float]:
    """Return the limits of a number, of a text's length, or of a selection's size."""
    low = _read_number(field, ("minimum", "minLength", "minItems"), default=-math.inf)
    high = _read_number(field, ("maximum", "maxLength", "maxItems"), default=math.inf)
    return low, high


def _read_number(field: Mapping[str, Any], keys: tuple[str, ...], *, default: float) -> float:
    for key in keys:
        value = field.get(key)
        if isinstance(value, int | float):
            return value
    return default


def _is_secret(field: Mapping[str, Any]) -> bool:
    return field.get("format") == "password" or has_mark(field, Mark.SECRET)
