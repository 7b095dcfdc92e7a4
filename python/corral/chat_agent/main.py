"""A chat agent for any OpenAI-compatible server, and an example of an exec agent.

cowboy starts the program once per message. The message is on standard input, and standard output
becomes the reply. Each conversation has its own $CORRAL_CHANNEL_DIR and runs one turn at a time, so
the history needs no lock. After a non-zero exit the sender gets the `corral-cause:` line, and the
operator finds the rest of standard error in `corral trace`.

Saved deployments run this file by its path with `python -IS`, so its imports need only the standard
library. To start your own agent, copy it, run it with Corral's Python, and read from `main` up.
"""

import argparse
import contextlib
import http.client
import io
import json
import math
import os
import re
import signal
import ssl
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, NoReturn
from urllib.parse import urlsplit

if not __package__ and Path(__file__).resolve().match("corral/chat_agent/main.py"):
    sys.path.insert(0, str(Path(__file__).resolve().parents[2]))  # run by its path, with -IS

from corral.chat_agent.commands import run_command
from corral.chat_agent.dates import add_date, describe_today
from corral.chat_agent.history import Exchange, describe_loss, drop_files, find_files, trim
from corral.chat_agent.message import Content, Message, read_message
from corral.chat_agent.overflow import attach_overflow, close_fence
from corral.chat_agent.reasoning import remove_reasoning
from corral.chat_agent.tokens import count_cached, count_tokens_min, is_context_size
from corral.chat_agent.vision import locate_description, read_vision
from corral.core.chat import commands
from corral.core.chat.spelling import parse_prompt
from corral.core.failures import classifier, texts
from corral.core.failures.kinds import Kind
from corral.core.failures.waits import format_wait, parse_retry_after
from corral.runner.vendors.system_prompt import SYSTEM_VARIABLE

CONTEXT_MIN_TOKENS = 500  # a smaller count may be only the uncached part of a prompt
RESPONSE_MAX_BYTES = 8 * 1024 * 1024
TIMEOUT_DEFAULT_S = 600  # if started by hand
RETRY_BRIEFLY_S = 3  # for an error that seldom passes
RETRY_BUSY_S = 90  # most rate limits count per minute
RETRY_AFTER_MAX_S = 60  # a longer wait ends the turn, so that the sender learns of it
BACKOFF_MAX_S = 8
DESCRIPTION_TIMEOUT_S = 10
_YEAR_S = 366 * 86_400
_OUTPUT_LIMIT_MIN_TOKENS = 200


# ---- failures -----------------------------------------------------------------------------------

# Causes are fixed words: a server's own text may quote the conversation or the key.
UNREACHABLE = "cannot reach the model server; send this again later, or ask the operator"
BROKEN_OFF = "the model server broke off its response; send this again"
TIMED_OUT = "the model server did not answer within the turn's timeout (turn_timeout_s)"
BAD_KEY = "the model server refused the API key; the operator must set a valid OPENAI_API_KEY"
FORBIDDEN = "the model server denied access; the operator must check the API key and the model"
NO_CREDIT = "the model account is out of credit or quota; ask the operator to add some"
SPEND_CAP = "the model account has reached a spend limit; ask the operator to raise it"
LONG_CONTEXT = "a context this long needs extra usage; send /clear, or ask the operator to add it"
NOT_IN_PLAN = "the model account's plan does not include this use; ask the operator to change it"
RATE_LIMITED = "the model server's rate limit is reached; send this again later"
LOADING = "the model server is still loading the model; send this again later"
BUSY = "the model server is overloaded or unavailable; send this again later"
NO_MODEL = "the model was not found on the server; the operator must check its name"
BAD_URL = "the model server did not return a chat completion; the operator must check the URL"
REDIRECTED = "the model server redirects the request; the operator must give the final URL"
TOO_LONG = "the prompt is too long for the model's context; send a shorter message or file"
NO_PICTURES = "the model does not accept pictures"
FILTERED = "the model server's content filter refused this message"
REJECTED = "the model server rejected the request; the operator can see why in corral trace"
FAILED = "the model server or its provider reported an error; send this again, or ask the operator"
NO_ROOM = "the model reached its context or output limit before it began to answer"
BLANK = "the model returned an empty answer; send this again"

_REFUSALS = (301, 307, 308, 400, 401, 402, 403, 404, 405, 407, 413, 415, 422, 429)
_ANY = range(1000)
# This agent's own advice, and how long it retries. Other kinds get the shared sentence.
_ADVICE = {
    Kind.LOGIN: (BAD_KEY, 0),
    Kind.FORBIDDEN: (FORBIDDEN, 0),
    Kind.CREDIT: (NO_CREDIT, 0),
    Kind.LONG_CONTEXT: (LONG_CONTEXT, 0),
    Kind.SPEND_CAP: (SPEND_CAP, 0),
    Kind.NOT_IN_PLAN: (NOT_IN_PLAN, 0),
    Kind.POLICY: (FILTERED, 0),
    Kind.MODEL: (NO_MODEL, 0),
    Kind.QUOTA: (RATE_LIMITED, RETRY_BRIEFLY_S),
    **dict.fromkeys((Kind.RATE_LIMIT, Kind.UNDATED_LIMIT), (RATE_LIMITED, RETRY_BUSY_S)),
    **dict.fromkeys((Kind.TOO_LONG, Kind.TOO_MANY_TOKENS, Kind.TOO_MANY_BYTES), (TOO_LONG, 0)),
    **dict.fromkeys((Kind.OUTDATED, Kind.OUTPUT_LIMIT, Kind.SESSION_IN_USE), (REJECTED, 0)),
}
_PICTURES = r"image.(input|url)|support images?|multi.?modal|mmproj"
# What else a direct client can tell of a vague error: the HTTP statuses, a pattern for the server's
# text, the cause, and how long to retry. The first match wins.
_ERRORS = (
    ((503,), r"\bloading\b", LOADING, math.inf),
    (_ANY, _PICTURES, NO_PICTURES, 0),
    (_ANY, r"unexpected endpoint", BAD_URL, 0),
    ((404, 405, 501), "", BAD_URL, 0),
    (range(300, 400), "", REDIRECTED, 0),
    ((503, 529), "", BUSY, RETRY_BUSY_S),
    ((408, *range(500, 600)), "", FAILED, RETRY_BRIEFLY_S),
    (range(400, 500), "", REJECTED, 0),
)


@dataclass(eq=False)
class ChatError(Exception):
    """`cause` is for the sender, `detail` only for the operator."""

    cause: str
    detail: str = ""
    retry_for_s: float = 0
    retry_after_s: float = 0  # the delay that the server asks for
    nothing_ran: bool = False  # the request was not sent, or the server refused it

    def describe(self) -> str:
        """Return the last lines of standard error. The bridge offers `!retry at` a wait's end."""
        lines = "corral-ran: nothing\ncorral-cause:" if self.nothing_ran else "corral-cause:"
        may_pass = self.retry_for_s != 0 or self.cause == NO_CREDIT
        if self.retry_after_s <= 0 or not may_pass:
            return f"{lines} {self.cause}"
        lines += f" {self.cause.partition(';')[0]}; the server asks to wait"
        if self.retry_after_s > _YEAR_S:
            return f"{lines} more than a year"
        end_s = math.ceil((time.time() + self.retry_after_s) / 60) * 60
        end = texts.format_reset(datetime.fromtimestamp(end_s, UTC))
        return f"corral-resets-at: {end_s}\n{lines} {format_wait(self.retry_after_s)}, until {end}"


def classify_error(status: int, error: object) -> ChatError:
    """`error` is the response's `error` value, or else its whole body."""
    text = str(error)
    if isinstance(error, dict):  # other fields may quote the conversation
        metadata = error.get("metadata")
        raw = metadata.get("raw") if isinstance(metadata, dict) else None  # the provider's error
        parts = [*(error.get(key) for key in ("code", "type", "message", "detail")), raw]
        text = " ".join(str(part) for part in parts if part)
    text = " ".join(text[:1000].split())
    detail = f"HTTP {status}: {text}"
    kind = classifier.classify_error(status, "", text)
    lacks_vision = kind is Kind.MODEL and re.search(_PICTURES, text, re.IGNORECASE)
    if kind not in (Kind.SERVER, Kind.UNKNOWN) and not lacks_vision:
        advice, patience_s = _ADVICE.get(kind, (texts.CAUSES[kind], 0))
        return ChatError(advice, detail, patience_s)
    for statuses, pattern, cause, retry_for_s in _ERRORS:
        if status in statuses and re.search(pattern, text, re.IGNORECASE):
            return ChatError(cause, detail, retry_for_s)
    return ChatError(FAILED, detail)


def classify_embedded_error(error: object) -> ChatError:
    """Classify an error in a 200 response. The model may have run, so retries are few."""
    code = str(error.get("code")) if isinstance(error, dict) else ""
    status = int(code) if re.fullmatch(r"[45]\d\d", code) else 200
    failure = classify_error(status, error)
    is_busy = failure.cause in (RATE_LIMITED, LOADING, BUSY)
    return replace(failure, retry_for_s=RETRY_BRIEFLY_S if is_busy else 0)


# ---- responses ----------------------------------------------------------------------------------


@dataclass
class Answer:
    text: str
    is_cut: bool = False
    is_filtered: bool = False
    input_tokens: int = 0  # 0: not reported
    output_tokens: int = 0
    cached_tokens: int = 0  # servers disagree on whether `input_tokens` includes them
    is_ollama: bool = False

    @property
    def size(self) -> int:
        """The length in tokens, or in characters if the server reports none."""
        if not self.text:
            return 0
        return self.output_tokens or len(self.text)


def read_answer(body: object, prompt: str) -> Answer:
    """Read a 200 response. Raises `ChatError`."""
    match body:
        case {"error": error} if error:
            raise classify_embedded_error(error)
        case {"choices": [{"error": error}, *_]} if error:
            raise classify_embedded_error(error)
        case {"choices": [{"finish_reason": "error" | "abort" as finish}, *_]}:
            raise ChatError(FAILED, f"finish_reason is {finish}")
        case {"choices": [{"message": dict(message)} as choice, *_], **rest}:
            usage = rest.get("usage")
        case {"choices": []}:
            raise ChatError(BLANK, "the response has no choices", RETRY_BRIEFLY_S)
        case _:
            raise ChatError(BAD_URL, f"the response is {str(body)[:200]!r}")
    content = join_text(message.get("content")) or join_text(message.get("refusal"))
    is_separate = bool(message.get("reasoning_content") or message.get("reasoning"))
    finish = choice.get("finish_reason")
    is_cut = finish in ("length", "model_length", "max_tokens")
    text = remove_reasoning(content, prompt, is_separate=is_separate, is_cut=is_cut)
    answer = Answer(text if text.strip() else "", is_cut, is_filtered=finish == "content_filter")
    answer.is_ollama = rest.get("system_fingerprint") == "fp_ollama"
    answer.cached_tokens = count_cached(usage) or count_cached(rest.get("timings"))
    match usage:
        case {"prompt_tokens": int(read), "completion_tokens": int(written)}:
            answer.input_tokens = read
            answer.output_tokens = written
    return answer


def join_text(content: object) -> str:
    """Return the text of a message's content: a string, null, or parts of several types."""
    match content:
        case str():
            return content
        case list():
            return "".join(map(join_text, content))
        case dict() if content.get("type") in (None, "text", "output_text", "refusal"):
            return join_text(content.get("text") or content.get("refusal"))
    return ""


# ---- requests -----------------------------------------------------------------------------------


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """The key and the conversation go only to the operator's URL."""

    def redirect_request(self, *_: object, **__: object) -> None:
        return None


def build_opener(url: str) -> urllib.request.OpenerDirector:
    """A server on this machine is never reached through a proxy."""
    host = urlsplit(url).hostname or ""
    is_local = re.fullmatch(r"(.*\.)?localhost\.?|127\.[\d.]+|0\.0\.0\.0|::1?", host)
    proxies = urllib.request.ProxyHandler({} if is_local else None)
    return urllib.request.build_opener(_NoRedirects, proxies)


def endpoint(url: str) -> str:
    """Accept a server's address, its base URL (…/v1) or the full endpoint."""
    parts = urlsplit(url)
    base = parts.path.rstrip("/") or "/v1"
    path = base.removesuffix("/chat/completions") + "/chat/completions"
    return parts._replace(path=path).geturl()


def read_key() -> str:
    return "".join(os.environ.get("OPENAI_API_KEY", "").split())


def read_time_limit_s() -> float:
    """Return the turn's timeout, less the time that is needed to start and to give a cause."""
    timeout_s = float(os.environ.get("CORRAL_TURN_TIMEOUT_S") or TIMEOUT_DEFAULT_S)
    return timeout_s - min(timeout_s / 3, 5)


def post(url: str, body: bytes, timeout_s: float) -> object:
    """Send one chat request, and return the parsed response. Raises `ChatError`."""
    return _post_json(url, body, timeout_s, endpoint)


def _post_json(url: str, body: bytes, timeout_s: float, locate: Callable[[str], str]) -> object:
    headers = {"Content-Type": "application/json", "User-Agent": "corral-chat"}
    if key := read_key():
        if not key.isascii():
            raise ChatError(
                BAD_KEY, "OPENAI_API_KEY has characters that no key has", nothing_ran=True
            )
        headers["Authorization"] = f"Bearer {key}"
    try:
        request = urllib.request.Request(locate(url), body, headers)  # noqa: S310
        with build_opener(url).open(request, timeout=timeout_s) as response:
            data = response.read(RESPONSE_MAX_BYTES + 1)
    except urllib.error.HTTPError as error:
        raise read_http_error(error) from error
    except urllib.error.URLError as error:  # urllib raises it only until the request is sent
        if isinstance(error.reason, ssl.SSLCertVerificationError):
            raise ChatError(texts.CAUSES[Kind.CERTIFICATE], str(error), nothing_ran=True) from error
        raise ChatError(UNREACHABLE, str(error), RETRY_BRIEFLY_S, nothing_ran=True) from error
    except TimeoutError as error:
        raise ChatError(TIMED_OUT) from error
    except (ValueError, http.client.InvalidURL) as error:
        raise ChatError(BAD_URL, str(error)) from error
    except http.client.IncompleteRead as error:
        raise ChatError(BROKEN_OFF, repr(error), RETRY_BRIEFLY_S) from error
    except (OSError, http.client.HTTPException) as error:
        raise ChatError(UNREACHABLE, str(error), RETRY_BRIEFLY_S) from error
    if len(data) > RESPONSE_MAX_BYTES:
        raise ChatError(FAILED, f"the response is larger than {RESPONSE_MAX_BYTES} bytes")
    parsed = parse_json(data)
    if isinstance(parsed, str) and parsed.lstrip()[:1] in ("", "{"):
        raise ChatError(BROKEN_OFF, "the response is incomplete JSON", RETRY_BRIEFLY_S)
    return parsed


def parse_json(data: bytes) -> object:
    """Return the JSON value, or else the text."""
    text = data.decode("utf-8-sig", errors="replace")
    try:
        return json.loads(text)
    except ValueError, RecursionError:
        return text


def read_http_error(error: urllib.error.HTTPError) -> ChatError:
    data = b""
    with error, contextlib.suppress(OSError, http.client.HTTPException):
        data = error.read(RESPONSE_MAX_BYTES)
    # Callers of `complete` get this error, and may read it again.
    error.read = io.BytesIO(data).read  # type: ignore[method-assign,assignment]
    body = parse_json(data)
    if isinstance(body, dict):
        body = body.get("error") or body
    failure = classify_error(error.code, body)
    is_refused = error.code in _REFUSALS and failure.cause != FILTERED
    failure.nothing_ran = is_refused or failure.cause == LOADING
    retry_after = error.headers.get("Retry-After", "")
    failure.retry_after_s = parse_retry_after(retry_after, error.headers.get("Date", ""))
    if error.code == 402 and failure.retry_after_s > 0:  # credit that running requests still hold
        failure.retry_for_s = RETRY_BUSY_S
    return failure


class Model:
    """Asks the model for one turn's answer. Methods raise `ChatError`."""

    def __init__(self, options: argparse.Namespace, today: str = "") -> None:
        self._options = options
        self._today = today
        self._deadline = time.monotonic() + read_time_limit_s()
        self.requests_run = 0  # those that may have reached the model

    def check_vision(self, *, is_ollama: bool = False) -> bool | None:
        """Ask the server whether the model can see pictures. None if it does not say."""
        body = json.dumps({"model": self._options.model}).encode()
        remaining_s = self._deadline - time.monotonic()
        timeout_s = max(min(DESCRIPTION_TIMEOUT_S, remaining_s / 4), 0.1)
        try:
            description = _post_json(
                self._options.url, body, timeout_s, lambda url: locate_description(endpoint(url))
            )
        except ChatError as error:
            if error.cause == TIMED_OUT and error.__cause__ is None:  # the turn's own timeout
                raise
            return None
        return read_vision(description, is_ollama=is_ollama)

    def _send(
        self, history: list[Exchange], content: Content, timeout_s: float, **limits: int
    ) -> Answer:
        messages: list[dict[str, Any]] = []
        if self._options.system:
            messages.append({"role": "system", "content": self._options.system})
        for exchange in history:
            messages.append({"role": "user", "content": exchange["user"]})
            messages.append({"role": "assistant", "content": exchange["assistant"]})
        messages.append({"role": "user", "content": content})
        if self._today:
            add_date(messages, self._today)
        body = {"model": self._options.model, "messages": messages, "stream": False, **limits}
        self.requests_run += 1
        try:
            response = post(self._options.url, json.dumps(body).encode(), max(timeout_s, 0.1))
        except ChatError as error:
            if error.nothing_ran:
                self.requests_run -= 1
            raise
        return read_answer(response, join_text(content))

    def request(self, history: list[Exchange], content: Content) -> Answer:
        """Send the conversation. Retry with backoff for as long as the error may pass."""
        waited_s: dict[str, float] = {}  # by cause
        backoff_s = 0.5
        while True:
            try:
                return self._send(history, content, self._deadline - time.monotonic())
            except ChatError as error:
                delay_s = max(backoff_s, error.retry_after_s)
                spent_s = waited_s.get(error.cause, 0)
                # The last attempt needs a moment too, or its cause would be the timeout.
                is_too_late = time.monotonic() + delay_s + 0.5 > self._deadline
                if is_too_late or delay_s > RETRY_AFTER_MAX_S or spent_s >= error.retry_for_s:
                    raise
                waited_s[error.cause] = spent_s + delay_s
            time.sleep(delay_s)
            backoff_s = min(backoff_s * 2, BACKOFF_MAX_S)

    def answer(self, history: list[Exchange], content: Content) -> tuple[Answer, list[Exchange]]:
        """Drop the older half of the history until the answer fits. Return it and that history."""
        cut_attempts: list[tuple[Answer, list[Exchange]]] = []
        whole = history
        while True:
            try:
                answer = self.request(history, content)
                if not (answer.text or answer.is_cut or answer.is_filtered):
                    answer = self.request(history, content)
                if not answer.is_cut:
                    return answer, history
                # An equally long answer shows an output limit, which a shorter history cannot lift.
                is_long = answer.output_tokens > _OUTPUT_LIMIT_MIN_TOKENS
                earlier_lengths = [earlier.output_tokens for earlier, _ in cut_attempts]
                is_capped = is_long and answer.output_tokens in earlier_lengths
                cut_attempts.append((answer, history))
                if is_capped or not history:
                    break
            except ChatError as error:
                can_shorten = error.cause == TOO_LONG and bool(history)
                if not can_shorten:
                    if any(earlier.text for earlier, _ in cut_attempts):
                        break  # a cut answer is better than none
                    raise
            older = history[: (len(history) + 1) // 2]
            history = history[len(older) :]
            if find_files(older):  # without them, all the rest may fit
                whole = [drop_files(old) if old in older else old for old in whole]
                history = whole
        # Among equally long answers, the first has seen the most history.
        return max(cut_attempts, key=lambda attempt: attempt[0].size)

    def has_truncated(self, history: list[Exchange], content: Content, answer: Answer) -> bool:
        """Whether the server has cut the newest message. Only its count of tokens shows that."""
        text = join_text(content)
        read = answer.input_tokens
        if CONTEXT_MIN_TOKENS < read < count_tokens_min(text) - answer.cached_tokens:
            return True
        sent = f"{self._options.system or ''}{self._today}{text}"
        tokens_max = len(sent.encode(errors="replace"))
        if not (answer.is_ollama and is_context_size(read) and read < tokens_max):
            return False
        # The estimate cannot decide. If a longer message has the same count, both were cut.
        timeout_s = (self._deadline - time.monotonic()) / 2
        try:
            longer = self._send(history, f"{text} 1 2 3", timeout_s, max_tokens=1)
        except ChatError:
            return False
        return longer.input_tokens == read


# ---- the history --------------------------------------------------------------------------------


def drop_skipped_files(history: list[Exchange], user: str, answer: Answer) -> None:
    """Ollama leaves out the oldest messages that do not fit, without an error."""
    if not (answer.is_ollama and answer.input_tokens and find_files(history)):
        return
    tokens = count_tokens_min(user)
    for index, old in reversed(list(enumerate(history))):
        tokens += count_tokens_min(old["user"]) + count_tokens_min(old["assistant"])
        if tokens > answer.input_tokens + answer.cached_tokens:
            history[index] = drop_files(old)


def load(path: Path) -> list[Exchange] | None:
    """Return the usable exchanges, or None if the file is damaged."""
    stored = parse_json(path.read_bytes()) if path.exists() else []
    if not isinstance(stored, list):
        return None
    history = []
    for exchange in stored:
        match exchange:
            case {"user": str(prompt), "assistant": str(text)}:
                if "read" not in exchange:  # earlier releases stored reasoning
                    text = remove_reasoning(text, prompt)
                if text.strip():
                    history.append(exchange | {"assistant": text})
    return history


def save(path: Path, history: list[Exchange]) -> None:
    """Replace the history atomically, so that a kill leaves the old one or the new one."""
    trim(history)
    scratch = path.with_suffix(".new")
    with scratch.open("w", encoding="utf-8") as file:
        json.dump(history, file)
        file.flush()
        os.fsync(file.fileno())
    scratch.replace(path)


# ---- a turn -------------------------------------------------------------------------------------

CUT_NOTE = "(This answer was cut off: the model reached its context or output limit.)"
FILTER_NOTE = "(The model server's content filter cut off this answer.)"
PARTLY_READ_NOTE = "(The prompt is too long for the model's context: it read only a part.)"
UNSEEN_NOTE = "(I answered without {}: it no longer fits in the model's context.)"
DROPPED_NOTE = "(The history no longer has room for {}. Send it again to ask more about it.)"
VISION_UNKNOWN_NOTE = "(The server does not say whether the model sees pictures. It may guess.)"
DAMAGED_NOTE = "(The saved history was damaged, so this is a new conversation.)"
CLOSING_NOTES = (CUT_NOTE, FILTER_NOTE, DROPPED_NOTE.partition("{")[0])
_PICTURE_REASONS = {
    NO_PICTURES: NO_PICTURES,
    TOO_LONG: "the picture is too large for the model",
    REJECTED: "the model server did not accept the picture",
    FAILED: "the model server could not process the picture",
}


def ask(model: Model, history: list[Exchange], message: Message) -> tuple[Answer, list[Exchange]]:
    """Ask with the pictures, or without them if the model cannot see or the server refuses."""
    can_see = model.check_vision() if message.pictures else None
    if can_see is False:
        message.drop_pictures(NO_PICTURES)
    if message.pictures:
        try:
            answer, fitted = model.answer(history, message.format_content())
            if answer.is_ollama and can_see is None:  # it may have been starting
                can_see = model.check_vision(is_ollama=True)
                message.may_be_unseen = can_see is None
            if can_see is not False:
                return answer, fitted
            message.drop_pictures(NO_PICTURES)
        except ChatError as error:
            if error.cause not in _PICTURE_REASONS or error.retry_after_s > RETRY_AFTER_MAX_S:
                raise
            message.drop_pictures(_PICTURE_REASONS[error.cause])
            if error.cause == FAILED and message.is_unreadable and "image" not in error.detail:
                raise  # no second request can show that the picture is the problem
    if message.is_unreadable:
        return Answer(""), history
    return model.answer(history, message.format_content())


def converse(
    model: Model, history: list[Exchange], message: Message
) -> tuple[str, Exchange | None]:
    """Return the reply, and the exchange to remember. Shortens `history` to what has fitted."""
    # A message that the model could read only in part would not fit this time either.
    fitting = [drop_files(old) if old.get("read") == "part" else old for old in history]
    try:
        answer, fitted = ask(model, fitting, message)
        history[:] = fitted
    except ChatError as error:
        if error.cause != FILTERED:
            raise
        answer = Answer("", is_filtered=True)
    notes = message.list_notes()
    text = answer.text
    if not text:
        # What the sender can put right is a reply. A failure would count against the agent.
        if answer.is_filtered:
            return f"(No answer: {FILTERED}.)", None
        if message.is_unreadable:
            return "\n\n".join(notes), None
        raise ChatError(NO_ROOM if answer.is_cut else BLANK)
    user = message.format_text("You saw it for your next answer only.")
    if message.may_be_unseen:
        user = message.format_text("You may not have seen it. Do not guess.")
        notes.append(VISION_UNKNOWN_NOTE)
    exchange = {"user": user, "assistant": text, "read": "all"}
    if answer.input_tokens:
        usage = f"{answer.input_tokens:,} input and {answer.output_tokens:,} output tokens"
        exchange["usage"] = usage
    if model.has_truncated(history, message.format_content(), answer):
        exchange["read"] = "part"
        notes.append(PARTLY_READ_NOTE)
    else:
        drop_skipped_files(history, user, answer)
    if answer.is_cut or answer.is_filtered:
        text = f"{close_fence(text)}\n\n{CUT_NOTE if answer.is_cut else FILTER_NOTE}"
    return "\n\n".join([*notes, text]), exchange


def run_turn(options: argparse.Namespace, prompt: str) -> str:
    """Return the reply, after saving the history. Raises `ChatError` and `OSError`."""
    directory = os.environ.get("CORRAL_CHANNEL_DIR")
    turn = os.environ.get("CORRAL_TURN_ID", "")
    path = Path(directory, "chat.json") if directory else None  # None if started by hand
    stored = load(path) if path else []
    history = stored or []
    notes = []
    if turn and history and history[-1].get("turn") == turn:  # resumed after it had finished
        return history[-1].get("reply") or history[-1]["assistant"]
    if path and stored is None:
        path.replace(path.with_suffix(".damaged"))
        notes.append(DAMAGED_NOTE)
    parsed = parse_prompt(prompt)
    clear = parsed.find(commands.CLEAR) is not None
    if clear:
        history = []
        notes = ["Started a new conversation."]
        prompt = parsed.format_without(lambda command: command is commands.CLEAR)
        if path:
            save(path, history)
        if not (prompt or os.environ.get("CORRAL_ATTACHMENTS_DIR")):
            return notes[0]
    if text := run_command(prompt, options.model, history):
        return "\n\n".join([*notes, text])
    seen = list(history)
    model = Model(options, describe_today())
    try:
        text, exchange = converse(model, seen, read_message(prompt))
    except ChatError as error:
        error.nothing_ran = not (model.requests_run or clear)  # now of the whole turn
        raise
    if not (path and exchange):
        return "\n\n".join([*notes, text])
    kept = [*seen, exchange]
    notes += describe_loss(UNSEEN_NOTE, history, kept)
    trim(kept)
    text = "\n\n".join([*notes, text, *describe_loss(DROPPED_NOTE, seen, kept)])
    exchange["turn"] = turn
    if text != exchange["assistant"]:
        exchange["reply"] = text
    save(path, kept)
    return text


def _time_out(*_: object) -> NoReturn:
    raise ChatError(TIMED_OUT)


def main() -> None:
    parser = argparse.ArgumentParser("corral-chat", description="Reply to standard input.")
    url = os.environ.get("OPENAI_BASE_URL")
    parser.add_argument("--url", default=url, required=not url, help="default: $OPENAI_BASE_URL")
    parser.add_argument("--model", required=True)
    parser.add_argument(
        "--system",
        default=os.environ.get(SYSTEM_VARIABLE),
        help="a system prompt; --system=TEXT if it begins with a dash; "
        f"default: ${SYSTEM_VARIABLE}, which other users cannot see",
    )
    options = parser.parse_args()
    prompt = sys.stdin.buffer.read().decode(errors="replace")
    # A socket's timeout is not enough: a server may send keep-alive whitespace for ever.
    signal.signal(signal.SIGALRM, _time_out)
    signal.setitimer(signal.ITIMER_REAL, read_time_limit_s())
    try:
        text = attach_overflow(run_turn(options, prompt), CLOSING_NOTES)
    except ChatError as error:
        detail = error.detail
        if key := read_key():
            detail = detail.replace(key, "[key]")
        sys.exit(f"{options.url}: {detail or error.cause}\n{error.describe()}")
    except OSError as error:
        sys.exit(f"{error}\ncorral-cause: cannot read or save the conversation; ask the operator")
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
    sys.stdout.buffer.write(text.encode(errors="replace"))


if __name__ == "__main__":
    main()
