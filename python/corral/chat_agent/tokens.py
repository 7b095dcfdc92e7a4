"""Token counts, from which the chat agent learns that a server has left text out."""

import re

_REPETITION = re.compile(r"([^\x00-\x7f]{1,8}?)\1{3,}")  # a common phrase may be a single token
_ENCODED = re.compile(r"[A-Za-z0-9+/]{40,}")
# Tokenizers split text into such pieces first, and seldom have a token that spans two.
_PIECE = re.compile(
    r"[0-9]{1,3}"
    r"|(?:[^\w\n]|_)?(?:"
    r"[\u3400-\u9fff\uac00-\ud7af]{1,3}[\u3040-\u30ff]{0,3}"  # Chinese, Korean and Japanese
    r"|[\u0e00-\u109f\u1780-\u17ff\u3040-\u30ff]{1,6}"  # other scripts without spaces
    r"|[A-Za-z'\u00c0-\u0dff\u10a0-\u177f\u1800-\u1fff]{1,24})"
    r"| ?[!-/:-@\[-`{-~\u2000-\u206f\u2500-\u259f]{1,128}[\r\n]*|\n\s*\n|\n|\S[\r\n]*"
)


def count_tokens_min(text: str) -> int:
    """Estimate from below: current tokenizers need 1.2 to 3 times as many for most texts."""
    text = _REPETITION.sub(lambda run: run[0][: len(run[0]) // 3], text)
    pieces = len(_PIECE.findall(text))
    for run in _ENCODED.findall(text):
        capitals = [letter for letter in run if letter.isupper()]
        if len(capitals) > len(run) / 3:  # base64 or DNA, which has no words
            varied = re.sub(r"(.)\1{3,}", r"\1", run)
            pieces += max(int(len(varied) / 2.5) - len(_PIECE.findall(run)), 0)
    return int(pieces * 0.85)


def is_context_size(tokens: int) -> bool:
    """Ollama cuts a prompt to its context's size or to half of it, give or take a few tokens."""
    return tokens > 200 and any((tokens + 1) % step < 16 for step in (250, 256))


def count_cached(value: object, key: str = "") -> int:
    """Add up the counts such as `cached_tokens`, `cache_read_input_tokens` and `cache_n`."""
    if isinstance(value, dict):
        return sum(count_cached(item, name) for name, item in value.items())
    if isinstance(value, int) and "cache" in key and "miss" not in key:
        return value
    return 0
