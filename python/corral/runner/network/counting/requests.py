"""What a request to a model's API says about its cost, before there is a response."""

import math
import re
from dataclasses import dataclass
from typing import Final

from corral.core.shapes import parse_object
from corral.runner.network.counting.usage import BYTES_PER_TOKEN, MODEL_MAX_CHARS, Usage

LARGE_BODY_BYTES: Final = 512 * 1024  # only a larger one is searched for media, which takes time
MEDIUM_TOKENS: Final = 2000  # for an image or a document, whose bytes say little
# Flat prices in millionths of a US dollar, for a response that reports no usage.
SEARCH_MICROS: Final = 10_000  # OpenAI's fee
IMAGE_MICROS: Final = 250_000
OTHER_MICROS: Final = 10_000
_FREE_METHODS: Final = ("GET", "HEAD", "DELETE")
# A server might end the path at one of the excluded characters, and serve another endpoint.
_PLAIN_PATH: Final = r"(?:[^;#%\\]|%2[0Ff]|%40)*"
_COUNTABLE: Final = re.compile(
    rf"{_PLAIN_PATH}(/(messages|responses|responses/compact|completions|embeddings)/?"
    r"|/memories/trace_summarize"
    r"|:(generateContent|streamGenerateContent|embedContent|batchEmbedContents))"
)
_FREE: Final = re.compile(
    rf"{_PLAIN_PATH}(/(count_tokens|input_tokens|tokenize|moderations|files|cancel|api/show)"
    r"|/api/(event_logging(/v\d)?/batch|claude_code/metrics|eval/[\w-]+)|/v1/(logs|metrics|traces)"
    r"|:countTokens)"
)
# These start work or rent storage that is billed later, and that one request can make of any size.
_UNBOUNDED: Final = re.compile(
    r"batch|fine[-_]?tun|tunedModels|tuningJobs|LongRunning|cachedContents|/(videos?|realtime|live"
    r"|threads|runs|evals|sessions|deployments|interactions|vector_stores|containers)(/|$)",
    re.IGNORECASE,
)
_AZURE_DEPLOYMENT: Final = re.compile(r"/openai/deployments/[^/]+(?=/)")  # it names a model
_MODEL_IN_PATH: Final = re.compile(r"/models/([^/:]+):")
_MODEL_IN_BODY: Final = re.compile(rb'"model"\s*:\s*"([^"]*)"')
# A body that matches neither of these cannot set `background`, so it need not be parsed.
# The key's opening quote is left out, because JSON has so many quotes that they slow the search.
_BACKGROUND_IS_SET: Final = re.compile(rb'background"\s*:\s*[t"1]')  # to true, a string or 1
_ESCAPED_LETTER: Final = re.compile(rb"\\u00[67]")  # which could spell that key
_MEDIUM: Final = re.compile(rb'"data(?::[^",]{1,99},|": ?")[\w+/=]{4096,}')


@dataclass(frozen=True)
class ModelRequest:
    """A request as the proxy sends it on. `body` is None if it is compressed or very large."""

    method: str
    path: str
    body: bytes | None
    size_bytes: int

    @property
    def is_read_only(self) -> bool:
        """Such a call is free, even if it returns a stored response with its usage."""
        return self.method in _FREE_METHODS

    @property
    def is_paid(self) -> bool:
        """Whether it costs something even if no usage is reported."""
        return not _FREE.fullmatch(self.path)

    def find_obstacle(self) -> str:
        """Return why this call could cost any amount without being counted, or nothing."""
        if self.is_read_only or _FREE.fullmatch(self.path):
            return ""
        if not _COUNTABLE.fullmatch(self.path):
            is_plain = re.fullmatch(_PLAIN_PATH, self.path) and "%2f" not in self.path.lower()
            if is_plain and not _UNBOUNDED.search(_AZURE_DEPLOYMENT.sub("", self.path)):
                return ""
            return "this endpoint does not report its usage, and could cost any amount"
        if "/responses" not in self.path:
            return ""
        if self.body is None:
            return "its body is compressed or too large, so it could start a background response"
        if self._is_background(self.body):
            return "a background response does not report its usage"
        return ""

    def estimate_usage(self) -> Usage:
        """Return what the call counts as until its response reports more: its input, or a fee."""
        model = self.guess_model()
        if _COUNTABLE.fullmatch(self.path) or not self.is_paid:
            return Usage(model, input_tokens=self.estimate_tokens(), is_estimate=True)
        if self.path.rstrip("/").endswith("/alpha/search"):  # Codex's
            return Usage(model, web_searches=1, fee_micros=SEARCH_MICROS)
        fee_micros = IMAGE_MICROS if "/images/" in self.path else OTHER_MICROS
        return Usage(model, is_estimate=True, fee_micros=fee_micros)

    def guess_model(self) -> str:
        """Return the first model that the request names. It does not parse the body."""
        if in_path := _MODEL_IN_PATH.search(self.path):
            return in_path[1][:MODEL_MAX_CHARS]
        in_body = _MODEL_IN_BODY.search(self.body or b"")
        return in_body[1].decode(errors="replace")[:MODEL_MAX_CHARS] if in_body else ""

    def read_model(self) -> str:
        """Return the model that the server reads, which a nested `model` cannot imitate."""
        model = self._parse_body().get("model")
        if isinstance(model, str) and not _MODEL_IN_PATH.search(self.path):
            return model[:MODEL_MAX_CHARS]
        return self.guess_model()

    def estimate_tokens(self) -> int:
        if self.body is None or self.size_bytes < LARGE_BODY_BYTES:
            return max(1, math.ceil(self.size_bytes / BYTES_PER_TOKEN))
        text, media = _MEDIUM.subn(b"", self.body)
        return len(text) // BYTES_PER_TOKEN + media * MEDIUM_TOKENS

    def _is_background(self, body: bytes) -> bool:
        """Parsing takes milliseconds, so it needs a reason: the key, or an escaped letter."""
        if _BACKGROUND_IS_SET.search(body) or _ESCAPED_LETTER.search(body):
            return bool(self._parse_body().get("background"))
        return False

    def _parse_body(self) -> dict[str, object]:
        return parse_object(self.body or b"")
