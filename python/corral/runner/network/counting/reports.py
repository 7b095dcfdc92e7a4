"""Read the usage that one event or JSON response reports.

The protocol is recognised by the shape of the report, so no path or header can hide one.

    Anthropic         `message_start` has the input, and `message_delta` the output so far.
    OpenAI Responses  `response.completed`, `.incomplete` or `.failed` has it all.
    Chat Completions  The last chunk has it all, if the request asked for that.
    Gemini            Each chunk has `usageMetadata`, and the last one counts.
"""

from typing import Any, Final

from corral.runner.network.counting.usage import MODEL_MAX_CHARS, Usage

TIER_MAX_CHARS: Final = 32
TOKENS_MAX: Final = 10**10

Fields = dict[str, Any]


class Report:
    """What the events of one response have reported so far."""

    def __init__(self) -> None:
        self.usage = Usage()
        self.has_output = False  # whether it counts more than the first token
        self.is_final = False  # whether the response has ended, or the next event ends it
        self._fields: Fields = {}

    def add(self, event: Fields) -> None:
        """Later numbers replace earlier ones."""
        body = _as_fields(event.get("response") or event.get("message")) if "type" in event else {}
        body = body or event
        if gemini := _as_fields(body.get("usageMetadata")):
            usage = _convert_gemini(gemini)
        elif fields := _as_fields(body.get("usage")):
            self._fields |= {name: value for name, value in fields.items() if value}
            usage = _convert_tokens(self._fields)
        else:
            return
        if not (usage.input_tokens or usage.output_tokens):  # a server that does not count
            return
        model = body.get("model") or body.get("modelVersion") or self.usage.model
        tier = body.get("service_tier") or self._fields.get("service_tier")
        searches = sum(item.get("type") == "web_search_call" for item in _list(body, "output"))
        self.usage = usage._replace(
            model=str(model)[:MODEL_MAX_CHARS],
            service_tier=str(tier or self.usage.service_tier)[:TIER_MAX_CHARS],
            speed=str(self._fields.get("speed", ""))[:TIER_MAX_CHARS],
            web_searches=usage.web_searches or searches,
        )
        self.has_output = event.get("type") != "message_start"
        self.is_final |= self.has_output and _is_last(body)


def is_error(event: Fields) -> bool:
    return bool(event.get("error")) or event.get("type") in ("error", "response.failed")


def _is_last(body: Fields) -> bool:
    """Gemini and some servers of Chat Completions report a running count in every chunk."""
    if "usageMetadata" in body:
        return any(candidate.get("finishReason") for candidate in _list(body, "candidates"))
    choices = _list(body, "choices")
    return not choices or any(choice.get("finish_reason") for choice in choices)


def _convert_gemini(fields: Fields) -> Usage:
    return Usage(
        input_tokens=_count(fields, "promptTokenCount") + _count(fields, "toolUsePromptTokenCount"),
        cache_read_tokens=_count(fields, "cachedContentTokenCount"),
        output_tokens=_count(fields, "candidatesTokenCount") + _count(fields, "thoughtsTokenCount"),
    )


def _convert_tokens(fields: Fields) -> Usage:
    if "prompt_tokens" in fields or "completion_tokens" in fields:
        return _convert_openai(fields, "prompt_tokens", "completion_tokens")
    if "input_tokens_details" in fields:
        return _convert_openai(fields, "input_tokens", "output_tokens")
    return _convert_anthropic(fields)


def _convert_openai(fields: Fields, input_name: str, output_name: str) -> Usage:
    input_tokens = _count(fields, input_name)
    # Some compatible servers count reasoning only in the total.
    rest = _count(fields, "total_tokens") - input_tokens
    return Usage(
        input_tokens=input_tokens,
        cache_read_tokens=_count(fields, f"{input_name}_details", "cached_tokens"),
        cache_write_tokens=_count(fields, f"{input_name}_details", "cache_write_tokens"),
        output_tokens=max(_count(fields, output_name), rest),
    )


def _convert_anthropic(fields: Fields) -> Usage:
    """Its input excludes the cache, and its counts exclude the server's own compaction."""
    steps = [fields]
    steps += [step for step in _list(fields, "iterations") if step.get("type") != "message"]

    def add_up(*path: str) -> int:
        return sum(_count(step, *path) for step in steps)

    read = add_up("cache_read_input_tokens")
    written = add_up("cache_creation_input_tokens")
    return Usage(
        input_tokens=add_up("input_tokens") + read + written,
        cache_read_tokens=read,
        cache_write_tokens=written,
        cache_write_1h_tokens=min(written, add_up("cache_creation", "ephemeral_1h_input_tokens")),
        output_tokens=add_up("output_tokens"),
        web_searches=add_up("server_tool_use", "web_search_requests"),
    )


def _count(fields: Fields, *path: str) -> int:
    value: Any = fields
    for name in path:
        value = _as_fields(value).get(name)
    return int(value) if isinstance(value, int | float) and 0 < value < TOKENS_MAX else 0


def _as_fields(value: object) -> Fields:
    return value if isinstance(value, dict) else {}


def _list(fields: Fields, name: str) -> list[Fields]:
    items = fields.get(name)
    return [item for item in items if isinstance(item, dict)] if isinstance(items, list) else []
