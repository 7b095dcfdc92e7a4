"""What one model call has used, in the same terms for every provider."""

from typing import Final, NamedTuple

BYTES_PER_TOKEN: Final = 4  # for estimates
MODEL_MAX_CHARS: Final = 200


class Usage(NamedTuple):
    """The tokens of one attempt. Long-context rates depend on it, so never add two up."""

    model: str = ""  # as the response names it, or else the request. Empty if neither does.
    api_url: str = ""  # the server's base URL, such as https://api.openai.com/v1
    input_tokens: int = 0  # with those that were read from the cache or written to it
    cache_read_tokens: int = 0
    cache_write_tokens: int = 0  # with the next field's
    cache_write_1h_tokens: int = 0
    output_tokens: int = 0  # with reasoning
    web_searches: int = 0
    service_tier: str = ""  # such as `priority` or `flex`
    speed: str = ""  # Anthropic's `fast`
    is_estimate: bool = False  # some tokens were estimated from bytes
    stated_micros: int | None = None  # the whole cost, if the response states it
    fee_micros: int = 0  # a gateway's fee on top of the tokens, or a call's flat price

    @property
    def has_tokens(self) -> bool:
        return bool(self.input_tokens or self.output_tokens)
