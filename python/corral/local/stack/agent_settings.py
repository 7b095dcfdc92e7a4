"""An agent's settings that `corral up` applies itself, unlike those of its runner.

Each is a key of `corral.toml` and `agent.json`, and a field of `OwnAgent`.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from typing import Annotated, Final

from corral.core.flag import Flag
from corral.cowboy.config import Text


@dataclass(frozen=True, kw_only=True)
class VariableSettings:
    """The variables that an agent gets. They are kept by name: their values may be secrets."""

    env: Annotated[
        Sequence[str], Flag("--env", "pass on a variable; repeatable", metavar="NAME")
    ] = ()
    env_files: Annotated[
        Sequence[str], Flag("--env-file", "pass on NAME=value lines", metavar="FILE")
    ] = ()


@dataclass(frozen=True, kw_only=True)
class SandboxSettings:
    """Whether an agent has a sandbox, and what the sandbox shows."""

    sandbox: Annotated[
        bool,
        Flag(
            "--sandbox",
            "hide your home, secrets and processes from it; needs bubblewrap",
            negatable=True,
        ),
    ] = False
    sandbox_readable: Annotated[
        Sequence[Text],
        Flag("--sandbox-readable", "let it read this too; repeatable", metavar="PATH"),
    ] = ()
    sandbox_writable: Annotated[
        Sequence[Text],
        Flag("--sandbox-writable", "let it write this too; repeatable", metavar="PATH"),
    ] = ()
    sandbox_tools: Sequence[Text] = ()
    sandbox_variables: Mapping[str, Text] = field(default_factory=dict)
    sandbox_instructions: Annotated[
        bool,
        Flag(
            "--sandbox-instructions",
            "let it read your instructions and skills, such as ~/.claude/CLAUDE.md",
            negatable=True,
        ),
    ] = False


@dataclass(frozen=True, kw_only=True)
class IsolationSettings:
    """Whether a sandbox has a closed network, and the settings that apply only then."""

    isolate: Annotated[
        bool,
        Flag("--isolate", "--sandbox with a closed network and a hidden API key", negatable=True),
    ] = False
    allowed_hosts: Annotated[
        Sequence[str],
        Flag(
            "--allow-host",
            "let it reach this host under --isolate; repeatable",
            metavar="HOST[:PORT]",
        ),
    ] = ()
    ask_for_hosts: bool = True
    owner: str = ""


ISOLATION_KEYS: Final = tuple(one.name for one in fields(IsolationSettings))
SANDBOX_KEYS: Final = (*(one.name for one in fields(SandboxSettings)), *ISOLATION_KEYS)
SANDBOX_LISTS: Final = ("sandbox_readable", "sandbox_writable")
