"""Structured logs to standard error: JSON under systemd, readable on a terminal.

An event is a short constant text, followed by keys such as `turn_id` and `source`. Logs carry ids
and no message content. As a safeguard, keys that could hold content are redacted here.
"""

import contextlib
import functools
import io
import logging
import os
import sys
import traceback
from collections.abc import Mapping, MutableMapping, Sequence
from json import JSONEncoder
from pathlib import Path
from typing import Any, Final

from corral.core.errors import CorralError
from corral.core.imports import hide_module

with hide_module("rich"):  # it is never used, and importing it takes a fifth of start-up
    import structlog
    from structlog.typing import FilteringBoundLogger, Processor

WITHHELD: Final = "[withheld]"
# Secrets match on a key's last word (redis_password). Content matches on the whole key, because
# reply_bytes and prompt_bytes are only sizes.
CONTENT_KEYS: Final = frozenset({"content", "body", "reply", "prompt"})
SECRET_WORDS: Final = frozenset({"password", "secret", "token"})
_JSON: Final = JSONEncoder(ensure_ascii=False, default=repr)
_PLAIN: Final = frozenset({str, int, float, bool, type(None)})
FRAMES_MAX: Final = 8
SYSTEM_LOG = "/dev/log"
SYSTEM_LOG_PRIORITY: Final = 4 << 3 | 6  # auth, info: RFC 3164
_NAME: Final = "_logger_name"  # structlog reserves the argument "logger"
_ROWS: Final = "_rows"
LEVELS: Final = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warning": logging.WARNING,
    "error": logging.ERROR,
}


def configure(
    service: str, *, json: bool | None = None, level: str = "info", system_log: str = ""
) -> None:
    """Set up logging for the process. May be called again.

    `json=None` selects JSON under the journal or if standard error is not a terminal. `level` is
    debug, info, warning or error; any other raises `ValueError`. If `system_log` names a program,
    each line also goes to syslog, so that it outlives the terminal.
    """
    if level not in LEVELS:
        raise ValueError(f"level must be one of {', '.join(LEVELS)}, not {level!r}")
    under_journal = "JOURNAL_STREAM" in os.environ
    if json is None:
        json = under_journal or not _on_terminal()
    shared = _shared_processors(service)
    final = _json_renderers() if json else _terminal_renderers()
    processors = list(shared)
    if system_log and not under_journal:
        processors.append(_syslog_processor(system_log))
    _configure_structlog([*processors, *final], level)
    _configure_libraries(shared, final)


def get(name: str) -> FilteringBoundLogger:
    """The logger of one module; `name` appears as `logger`."""
    logger: FilteringBoundLogger = structlog.get_logger(**{_NAME: name})
    return logger


def info_each(log: FilteringBoundLogger, event: str, rows: Sequence[Mapping[str, Any]]) -> None:
    """Log one line per row, with one timestamp and one write."""
    if rows:
        log.info(event, **{_ROWS: rows})


def fault(error: BaseException) -> dict[str, str]:
    """Return the loggable parts of an exception: its type and frames, innermost first.

    Its text may quote content. A database error, for example, includes the rejected row.
    """
    places = [f"{Path(file).name}:{line} {name}" for file, line, name in _list_frames(error)]
    innermost_first = reversed(places[-FRAMES_MAX:])
    return {"kind": type(error).__name__, "at": " < ".join(innermost_first)}


def _list_frames(error: BaseException) -> list[tuple[str, int, str]]:
    """Return each frame's file, line and function, innermost last, without blocking on I/O."""
    walked = traceback.walk_tb(error.__traceback__)
    return [(frame.f_code.co_filename, line, frame.f_code.co_qualname) for frame, line in walked]


def withhold(
    _logger: Any, _method: str, event: MutableMapping[str, Any]
) -> MutableMapping[str, Any]:
    """Processor: redact possible content and secrets, at any depth."""
    return _redact_fields(event)


def _redact_fields(fields: Mapping[str, Any]) -> dict[str, Any]:
    redacted: dict[str, Any] = {}
    for key, value in fields.items():
        if _is_sensitive(key):
            redacted[key] = WITHHELD
        elif type(value) in _PLAIN:  # the usual case, which needs no call
            redacted[key] = value
        else:
            redacted[key] = _redact_value(value)
    return redacted


@functools.lru_cache(maxsize=1024)  # a program logs few distinct keys, repeatedly
def _is_sensitive(key: object) -> bool:
    name = str(key).lower()
    last_word = name.replace("-", "_").rpartition("_")[2]
    return name in CONTENT_KEYS or last_word in SECRET_WORDS


def _redact_value(value: object) -> object:
    if isinstance(value, Mapping):
        return _redact_fields(value)
    if isinstance(value, list | tuple):
        return [_redact_value(item) for item in value]
    if isinstance(value, bytes | bytearray | memoryview):
        return f"[{len(value)} bytes]"
    return value


def _shared_processors(service: str) -> list[Processor]:
    def origin(
        _logger: Any, _method: str, event: MutableMapping[str, Any]
    ) -> MutableMapping[str, Any]:
        event["service"] = service
        if _NAME in event:
            event["logger"] = event.pop(_NAME)
        return event

    return [
        structlog.contextvars.merge_contextvars,
        origin,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True, key="time"),
        _add_traceback,
        withhold,
    ]


def _syslog_processor(program: str) -> Processor:
    """Return a processor that copies each line to syslog as JSON, if available. Blocks briefly."""
    import socket

    def copy_line(
        _logger: Any, _method: str, event: MutableMapping[str, Any]
    ) -> MutableMapping[str, Any]:
        head = f"<{SYSTEM_LOG_PRIORITY}>{program}[{os.getpid()}]"
        line = f"{head}: {_JSON.encode(event)}".encode(errors="replace")
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as out:
            out.sendto(line, SYSTEM_LOG)
        return event

    return copy_line


def _add_traceback(
    _logger: Any, _method: str, event: MutableMapping[str, Any]
) -> MutableMapping[str, Any]:
    """Processor: format `exc_info`, withholding exception text that may quote content."""
    exc_info = event.pop("exc_info", None)
    if exc_info is True:
        exc_info = sys.exc_info()
    error = exc_info[1] if isinstance(exc_info, tuple) else exc_info
    if isinstance(error, BaseException):
        event["exception"] = "\n".join(_format_chain(error))
    return event


def _format_chain(error: BaseException) -> list[str]:
    """Format an exception chain without locals. Only `CorralError` and `OSError` show text."""
    lines = []
    before = error.__cause__
    if not before and not error.__suppress_context__:
        before = error.__context__
    if before is not None:
        lines = [*_format_chain(before), "", "then:", ""]
    lines += [f'File "{file}", line {line}, in {name}' for file, line, name in _list_frames(error)]
    text = str(error) if isinstance(error, CorralError | OSError) else WITHHELD
    lines.append(f"{type(error).__qualname__}: {text}")
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            lines += [f"  {line}" for line in _format_chain(inner)]
    return lines


class _Stream(io.StringIO):
    """Write to the current standard error, and drop lines that cannot be written.

    A full disk or a closed standard error must not stop the service.
    """

    def write(self, text: str) -> int:
        with contextlib.suppress(OSError, ValueError, AttributeError):
            sys.stderr.write(text)
            sys.stderr.flush()
        return len(text)


_STREAM: Final = _Stream()


def _on_terminal() -> bool:
    with contextlib.suppress(ValueError, AttributeError):
        return sys.stderr.isatty()
    return False


def _json_renderers() -> list[Processor]:
    return [_as_json]


def _as_json(_logger: Any, _method: str, event: MutableMapping[str, Any]) -> str:
    return _JSON.encode(event)


def _terminal_renderers() -> list[Processor]:
    return [structlog.dev.ConsoleRenderer(colors=_on_terminal(), timestamp_key="time")]


def _configure_structlog(processors: list[Processor], level: str) -> None:
    *preparers, renderer = processors

    def render(logger: Any, method: str, event: MutableMapping[str, Any]) -> str:
        rows = event.pop(_ROWS, ({},))  # only `info_each` has rows; any other event is one line
        return "\n".join([str(renderer(logger, method, {**row, **event})) for row in rows])

    structlog.configure(
        processors=[*preparers, render],
        wrapper_class=structlog.make_filtering_bound_logger(LEVELS[level]),
        logger_factory=lambda *_: structlog.WriteLogger(_STREAM),
        cache_logger_on_first_use=False,
    )


def _configure_libraries(shared: list[Processor], final: list[Processor]) -> None:
    """Route library logs here too, from warning up: below that, some log their arguments."""
    handler = logging.StreamHandler(_STREAM)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=[structlog.stdlib.add_logger_name, *shared],
            processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, *final],
        )
    )
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(logging.WARNING)


# The default until `configure` is called: warnings and errors, to standard error.
_configure_structlog([*_shared_processors(""), *_terminal_renderers()], "warning")
