"""Commands to suggest to the user, which depend on how Corral was installed."""

import importlib.util
import os
import shlex
import sys
from pathlib import Path

NIX_INSTALL = "nix profile install .#with-servers, in a clone of Corral"
STORE_RUNBOOK = "docs/runbooks/storage.md#a-store-does-not-open"
LEDGER_RUNBOOK = "docs/runbooks/storage.md#a-ledger-was-lost"


def program(name: str = "corral") -> str:
    """Return the command that runs one of our programs. A checkout's script sets CORRAL_ENTRY."""
    entry = os.environ.get("CORRAL_ENTRY")
    if not entry:
        return name
    return shlex.join([entry] if name == "corral" else [entry, name])


def sandbox(directory: Path, agent: str) -> str:
    """Return the `corral sandbox` command for an agent, without its action."""
    return f"{program()} sandbox --dir {shlex.quote(str(directory))} --agent {agent}"


def install(package: str) -> str:
    """Return the command that adds a Python package to the environment that Corral runs in."""
    prefix = Path(sys.prefix)
    python = shlex.quote(sys.executable)
    if prefix.is_relative_to("/nix/store"):
        return NIX_INSTALL
    if (prefix / "pipx_metadata.json").exists():
        return f"pipx inject {prefix.name} {package}"
    if importlib.util.find_spec("pip") is None:
        return f"uv pip install --python {python} {package}"
    return f"{python} -m pip install {package}"


def explain_restore(directory: Path, runbook: str = STORE_RUNBOOK) -> str:
    """Return the next step for a deployment that has lost a file."""
    command = f"{program()} restore --dir {shlex.quote(str(directory))} --replace BACKUP"
    return f"put the file back, or run `{command}`; without a backup, see {runbook}"
