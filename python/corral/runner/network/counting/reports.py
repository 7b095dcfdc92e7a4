"""Read the usage that one event or JSON response reports.

The protocol is recognised by the shape of the report, so no path or header can hide one.

    Anthropic         `message_start` has the input, and `message_delta` the output so far.
    OpenAI Responses  `response.completed`, `.incomplete` or `.failed` has it all.
    Chat Completions  The last chunk has it all, if the request asked for that.
    Gemini            Each chunk has `usageMetadata`, and the last one counts.
"""

import re
from typing import Any, Final

from corral.runner.network.counting.stated_costs import StatedCost, read_stated_cost
from corral.runner.network.counting.usage import MODEL_MAX_CHARS, Usage

TIER_MAX_CHARS: Final = 32
TOKENS_MAX: Final = 10**10
_ANSWERS: Final = ("message", "fallback_message")  # among Anthropic's `iterations`
_PAYS_PER_PROMPT: Final = re.compile(r"gemini-[12]\.")  # later models pay for each search query

Fields = dict[str, Any]


class Report:
    """What the events of one response have reported so far."""

    def __init__(self) -> None:
        self.usage = Usage()
        self.other_attempts: list[Usage] = []  # in the same response; a model may be unnamed
        self.has_output = False  # whether it counts more than the first token
        self.is_final = False  # whether the response has ended, or the next event ends it
        self._fields: Fields = {}
        self._stated = StatedCost()
        self._queries: set[str] = set()  # of Gemini's searches

    def add(self, event: Fields) -> None:
        """Later numbers replace earlier ones."""
        body = _as_fields(event.get("response") or event.get("message")) if "type" in event else {}
        body = body or event
        self._queries.update(_list_queries(body))
        fields = _as_fields(body.get("usage"))
        others: list[Usage] = []
        if gemini := _as_fields(body.get("usageMetadata")):
            usage = _convert_gemini(gemini)
        elif fields:
            self._fields |= {name: value for name, value in fields.items() if value}
            usage, *others = _convert_tokens(self._fields)
        else:
            self.usage = self._add_queries(self.usage)
            return
        stated = read_stated_cost(fields)
        if not (usage.has_tokens or stated.total):  # a server that does not count
            return
        self.has_output = event.get("type") != "message_start"
        self.is_final |= self.has_output and _is_last(body)
        if self.has_output and stated != StatedCost():
            self._stated = stated
        model = usage.model or body.get("model") or body.get("modelVersion") or self.usage.model
        tier = body.get("service_tier") or self._fields.get("service_tier")
        searches = sum(item.get("type") == "web_search_call" for item in _list(body, "output"))
        model = str(model)[:MODEL_MAX_CHARS]
        if not usage.model:  # after a fallback, an unnamed attempt is that of the requested model
            others = [other._replace(model=other.model or model) for other in others]
        usage = usage._replace(
            model=model,
            service_tier=str(tier or self.usage.service_tier)[:TIER_MAX_CHARS],
            speed=str(self._fields.get("speed", ""))[:TIER_MAX_CHARS],
            web_searches=usage.web_searches or searches,
            stated_micros=self._stated.total,
            fee_micros=self._stated.fee,
        )
        self.usage = self._add_queries(usage)
        self.other_attempts = others

    def _add_queries(self, usage: Usage) -> Usage:
        if not self._queries:
            return usage
        searches = 1 if _PAYS_PER_PROMPT.search(usage.model) else len(self._queries)
        return usage._replace(web_searches=searches)


def is_error(event: Fields) -> bool:
    return bool(event.get("error")) or event.get("type") in ("error", "response.failed")


def _is_last(body: Fields) -> bool:
    """Gemini and some servers of Chat Completions report a running count in every chunk."""
    if "usageMetadata" in body:
        return any(candidate.get("finishReason") for candidate in _list(body, "candidates"))
    choices = _list(body, "choices")
    return not choices or any(choice.get("finish_reason") for choice in choices)


def _list_queries(body: Fields) -> list[str]:
    queries = []
    for candidate in _list(body, "candidates"):
        listed = _as_fields(candidate.get("groundingMetadata")).get("webSearchQueries")
        if isinstance(listed, list):
            queries += [query for query in listed if query and isinstance(query, str)]
    return queries


def _convert_gemini(fields: Fields) -> Usage:
    return Usage(
        input_tokens=_count(fields, "promptTokenCount") + _count(fields, "toolUsePromptTokenCount"),
        cache_read_tokens=_count(fields, "cachedContentTokenCount"),
        output_tokens=_count(fields, "candidatesTokenCount") + _count(fields, "thoughtsTokenCount"),
    )


def _convert_tokens(fields: Fields) -> list[Usage]:
    """Return the attempt that has answered, and then any others."""
    if "prompt_tokens" in fields or "completion_tokens" in fields:
        return [_convert_openai(fields, "prompt_tokens", "completion_tokens")]
    if "input_tokens_details" in fields:
        return [_convert_openai(fields, "input_tokens", "output_tokens")]
    return _list_anthropic_attempts(fields)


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


def _list_anthropic_attempts(fields: Fields) -> list[Usage]:
    """The top-level counts add up the answering model's iterations.

    They exclude compaction, advisors, and the models that have declined before a fallback.
    """
    steps = _list(fields, "iterations")
    answers = [step for step in steps if step.get("type") in _ANSWERS]
    others = [step for step in steps if step.get("type") not in _ANSWERS]
    models = {str(step["model"]) for step in answers if step.get("model")}
    has_fallback = len(models) > 1 or any(step["type"] != "message" for step in answers)
    if has_fallback:  # a stream's first event may describe a model that has declined since
        *earlier, last = answers
        fields = fields | {name: value for name, value in last.items() if value is not None}
        others += earlier
    return [_convert_anthropic(step) for step in (fields, *others)]


def _convert_anthropic(fields: Fields) -> Usage:
    """Its input excludes the cache."""
    read = _count(fields, "cache_read_input_tokens")
    written = _count(fields, "cache_creation_input_tokens")
    written_for_an_hour = _count(fields, "cache_creation", "ephemeral_1h_input_tokens")
    return Usage(
        model=str(fields.get("model") or "")[:MODEL_MAX_CHARS],
        input_tokens=_count(fields, "input_tokens") + read + written,
        cache_read_tokens=read,
        cache_write_tokens=written,
        cache_write_1h_tokens=min(written, written_for_an_hour),
        output_tokens=_count(fields, "output_tokens"),
        web_searches=_count(fields, "server_tool_use", "web_search_requests"),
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
