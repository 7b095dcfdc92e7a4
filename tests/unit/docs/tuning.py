"""Which settings the reference lists as tuning, apart from those that a deployment needs.

A number with a default is tuning: a limit, a timeout or an interval. Every other setting is not.
A new setting follows that rule unless it is listed here.
"""

from types import UnionType
from typing import Annotated, Union, get_args, get_origin

from pydantic.fields import FieldInfo

# Numbers that describe a deployment, or that most operators have to consider.
NEEDED_NUMBERS = frozenset({
    "account_rate_per_min",
    "approval_timeout_s",
    "cache_read_mtok",
    "cache_write_mtok",
    "cancel_power_level",
    "daily_cost_max",
    "history_messages",
    "listen_port",
    "redis_min_replicas",
    "socket_mode",
    "task_cost_max",
    "task_timeout_s",
    "turn_timeout_s",
    "webhook_port",
})  # fmt: skip
# Tuning settings that are not plain numbers.
OTHER_TUNING = frozenset({
    "capture_bodies",
    "capture_dir",
    "redis_protocol",
    "retry_delays_ms",
    "stream_repeats_reply",
    "subscribe",
    "text_pieces",
    "txn_conflict",
})  # fmt: skip


def is_tuning(name: str, *, numeric: bool, required: bool) -> bool:
    if required or name in NEEDED_NUMBERS:
        return False
    return numeric or name in OTHER_TUNING


def is_tuning_field(name: str, field: FieldInfo) -> bool:
    return is_tuning(name, numeric=_is_number(field.annotation), required=field.is_required())


def _is_number(annotation) -> bool:
    """Whether the type is `int` or `float`, also if it is optional or has constraints."""
    if annotation in (int, float):
        return True
    wraps = get_origin(annotation) in (Annotated, Union, UnionType)
    return wraps and any(map(_is_number, get_args(annotation)))
