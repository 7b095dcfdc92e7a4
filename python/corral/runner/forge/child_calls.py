"""Ask a forge through a child process, because the runner has neither TLS nor threads."""

import asyncio
import json
from dataclasses import dataclass
from typing import Final, Protocol

from corral.core import codec, logs
from corral.runner.projects.repositories.git import CommandError, Git
from corral.runner.python_command import build_python_command
from corral.runner.sandbox.confinement import OUTSIDE

START_TIMEOUT_S: Final = 10.0  # for the child on a busy machine; below the bridge's wait for a stop

_log = logs.get("cowboy.runner")


class _TimedQuery(Protocol):
    @property
    def timeout_s(self) -> float: ...


@dataclass(frozen=True, slots=True)
class ChildFailure:
    """A child has failed, taken too long, or printed something else than its result."""

    error: str  # only the exception's type, because its text can quote the request


async def call_child[Result](
    git: Git, module: str, request: object, kind: type[Result], timeout_s: float
) -> Result | ChildFailure:
    """Run the module's `main` outside the sandbox, and return its result of this type.

    The request has a token, so it goes to standard input.
    """
    command = build_python_command(module)
    try:
        async with asyncio.timeout(timeout_s):
            output = await git.read_output(command, {}, OUTSIDE, codec.encode(request).encode())
        return codec.convert(json.loads(output), kind)
    except (CommandError, OSError, ValueError) as error:
        return ChildFailure(type(error).__name__)


async def ask_forge[Result](
    git: Git, module: str, query: _TimedQuery, kind: type[Result]
) -> Result | None:
    """Call a child that ends by itself at the query's timeout. Log a failure, and return None."""
    result = await call_child(git, module, query, kind, START_TIMEOUT_S + query.timeout_s)
    if isinstance(result, ChildFailure):
        _log.warning("forge_not_asked", error=result.error)
        return None
    return result
