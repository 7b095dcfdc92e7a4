"""Tell the model today's date.

The date opens the conversation and has no time of day, so a server's prompt cache lasts all day.
"""

import contextlib
import os
from datetime import datetime
from typing import Any
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from corral.core.clock import read_zone_name


def describe_today() -> str:
    """Use the chat's time zone, or else this machine's."""
    now = datetime.now().astimezone()
    zone = now.tzname()
    with contextlib.suppress(ZoneInfoNotFoundError, ValueError, OSError):
        name = os.environ.get("CORRAL_TIME_ZONE") or read_zone_name()
        now = now.astimezone(ZoneInfo(name))
        zone = name
    return f"[Today is {now:%A, %Y-%m-%d}. The time zone is {zone} (UTC{now:%z}).]"


def add_date(messages: list[dict[str, Any]], today: str) -> None:
    """Extend the first message.

    A system message of its own would replace the system prompt of an Ollama model, and some chat
    templates refuse that role.
    """
    first = messages[0]
    if first["role"] == "system":
        first["content"] = f"{first['content']}\n\n{today}"
    elif isinstance(first["content"], str):
        first["content"] = f"{today}\n\n{first['content']}"
    else:
        text, *pictures = first["content"]
        first["content"] = [text | {"text": f"{today}\n\n{text['text']}"}, *pictures]
