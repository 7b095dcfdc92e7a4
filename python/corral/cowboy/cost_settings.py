"""The types of an agent's settings `prices` and `task_cost_max`."""

from typing import Annotated, Literal

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field

from corral.core.flag import Flag

CAP_MIN_USD = 0.001
CAP_MAX_USD = 1_000_000


class ModelPrice(BaseModel):
    """A model's prices in USD: for a million tokens, or for a thousand searches or requests."""

    model_config = ConfigDict(extra="forbid", frozen=True, strict=True)

    input_mtok: float = Field(ge=0, le=1_000_000, description="Input that is not cached.")
    output_mtok: float = Field(ge=0, le=1_000_000, description="Output, with reasoning.")
    cache_read_mtok: float | None = Field(
        default=None, ge=0, le=1_000_000, description="Cached input; null for `input_mtok`."
    )
    cache_write_mtok: float | None = Field(
        default=None,
        ge=0,
        le=1_000_000,
        description="Input that is written to the cache; null for `input_mtok`.",
    )
    cache_write_1h_mtok: float | None = Field(
        default=None,
        ge=0,
        le=1_000_000,
        description="Input that is written to the cache for an hour; null for twice `input_mtok`.",
    )
    web_searches_kcount: float | None = Field(
        default=None, ge=0, le=1_000_000, description="The fee for a thousand web searches."
    )
    requests_kcount: float | None = Field(
        default=None, ge=0, le=1_000_000, description="The fee for a thousand requests."
    )


def _check_cap(value: object) -> object:
    """Give one error instead of one for each alternative, and never take 0 for `false`."""
    if value is None or value is False:
        return value
    if isinstance(value, int | float) and value is not True and CAP_MIN_USD <= value <= CAP_MAX_USD:
        return value
    raise ValueError(f"takes {CAP_MIN_USD} to {CAP_MAX_USD}, or false for no cap")


TaskCostMax = Annotated[
    Annotated[float, Field(ge=CAP_MIN_USD, le=CAP_MAX_USD)] | Literal[False] | None,
    Field(
        description="A task is stopped at this estimated cost, in USD. Needs `isolate` and an API "
        "key. Unset: 25 where it has both. `false`: no cap.",
    ),
    BeforeValidator(_check_cap),
    Flag("--task-cost-max", "stop a task at this cost", metavar="USD", negatable=True),
]
