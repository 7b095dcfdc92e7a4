"""The names of agents, sources and projects. Unlike `config`, this does not load pydantic."""

import re

NAME_PART = r"[a-z][a-z0-9-]{0,30}"
NAME_PATTERN = f"^{NAME_PART}$"
DEFAULT_PROJECT = "default"  # in `!project`, it stands for `default_project`


def is_name(text: str) -> bool:
    """Whether `text` is a valid agent or source name. Names appear in ACLs, users and paths."""
    return re.fullmatch(NAME_PART, text) is not None
