"""Name what an agent needs and its sandbox hides, and the sockets that lead out of it."""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from corral.core.diagnosis.findings import Finding, warning
from corral.core.errors import CorralError
from corral.core.text import join_first, printable
from corral.local.tools.discovery import list_programs
from corral.local.tools.installations import holds_secrets
from corral.local.tools.scripts import has_secret, read_script
from corral.local.tools.sockets import list_visible_sockets
from corral.runner.projects.repositories.repository import follow_git_file, resolve
from corral.runner.sandbox.confinement import Grant, Sandbox, SandboxPlan
from corral.runner.sandbox.layout import Access, Layout, is_within
from corral.runner.sandbox.programs import list_companions, trace_links

NAMES_MAX: Final = 30
PATH_VARIABLES: Final = (
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "NIX_SSL_CERT_FILE",
    "NODE_EXTRA_CA_CERTS",
    "REQUESTS_CA_BUNDLE",
    "CURL_CA_BUNDLE",
    "GIT_SSL_CAINFO",
    "PIP_CERT",
    "CARGO_HTTP_CAINFO",
    "PYTHONPATH",
    "NODE_PATH",
)
_FAMILIAR: Final = ("uv", "pre-commit", "cargo", "pnpm", "node", "npm", "go", "python3", "poetry")
_MANIFESTS: Final = ("package.json", "pyproject.toml")
_IMPORT: Final = re.compile(
    r"^.*\b(?:import|from|require|require_relative|source)\b.*", re.MULTILINE
)


def find_hidden(agent: str, plan: SandboxPlan) -> list[Finding]:
    """Return warnings. A sandbox that cannot start has none, because that is a fault."""
    problems: list[tuple[str, str]] = []
    exposed: list[Finding] = []
    with suppress(CorralError, OSError):
        search_path = plan.variables.get("PATH", os.defpath)
        layout = Sandbox(plan).build_layout([plan.program], search_path, Grant(plan.workplaces))
        exposed += [_warn_of_socket(agent, path) for path in list_visible_sockets(plan, layout)]
        problems += _check_tools(plan, layout, search_path)
        problems += _check_repositories(plan, layout)
        problems += _check_named_paths(plan, layout)
    return exposed + [
        warning(f"sandbox {agent}", "sandbox_hides", printable(text), printable(hint))
        for text, hint in dict.fromkeys(problems)
    ]


def list_named_paths(
    runner: Mapping[str, Any], variables: Mapping[str, str]
) -> Iterator[tuple[str, Path]]:
    """Yield the absolute paths in an agent's commands and path variables, each with its setting."""
    settings = {name: variables.get(name, "").split(":") for name in PATH_VARIABLES}
    settings["command"] = runner["command"]
    for name, server in runner.get("mcp_servers", {}).items():
        command = [server.get("command") or "", *server.get("args", ())]
        settings[f"mcp_servers.{name}"] = [*command, *server.get("env", {}).values()]
    for setting, words in settings.items():
        for word in words:
            path = word.partition("=")[2] if word.startswith("-") else word
            if path.startswith("/") and path.isprintable():
                yield setting, Path(path)


def format_names(names: Sequence[str]) -> str:
    ordered = sorted(names, key=lambda name: name not in _FAMILIAR)  # familiar ones first
    return join_first(ordered[:NAMES_MAX], len(names))


def _warn_of_socket(agent: str, path: Path) -> Finding:
    text = (
        f"the sandbox shows the socket {path}, whose daemon can act for the agent "
        "outside the sandbox's limits on files and hosts"
    )
    hint = "unless you intend that, name narrower paths in sandbox_readable and sandbox_writable"
    return warning(f"sandbox {agent}", "sandbox_shows_socket", printable(text), hint)


def _is_hidden(path: Path, layout: Layout) -> bool:
    """Whether a path exists outside the sandbox, but it or a link on its way is hidden."""
    if not os.access(path, os.F_OK) or is_within(path, [Path("/dev"), Path("/proc")]):
        return False
    real, links = trace_links(path)
    steps = [real, *(links.keys() - layout.links.keys())]
    return any(layout.find_access(step) not in (Access.READ, Access.WRITE) for step in steps)


def _check_tools(plan: SandboxPlan, layout: Layout, search_path: str) -> Iterator[tuple[str, str]]:
    excluded = [resolve(path) for path in (*plan.hidden, *plan.writable, *plan.workplaces)]
    names = []
    for program in list_programs(search_path, excluded):
        needed = [program]
        needed += [Path(name) for name in list_companions(program) if name.startswith("/")]
        if any(_is_hidden(path, layout) for path in needed) and not has_secret(program):
            names.append(program.name)
    if names:
        hint = (
            "to show them read-only, add --sandbox-tools to `corral up` or `corral service "
            "install`; a further agent needs a copy of sandbox_tools and sandbox_variables"
        )
        yield f"the sandbox hides these tools on PATH: {format_names(names)}", hint


def _check_repositories(plan: SandboxPlan, layout: Layout) -> Iterator[tuple[str, str]]:
    for folder in map(resolve, plan.workplaces):
        common = _find_git_directory(folder)
        if common is None or layout.find_access(folder) is not Access.WRITE:
            continue
        if layout.find_access(common) is not Access.WRITE:
            text = f"git cannot commit in {folder}, because its repository is in {common}"
            yield text, f"add {common} to sandbox_writable; the agent can then change its hooks"


def _find_git_directory(folder: Path) -> Path | None:
    """Return a worktree's or submodule's repository, if that names the folder too.

    The agent can write the `.git` file, and must not choose the path that the user is told to add.
    """
    own = follow_git_file(folder) if read_script(folder / ".git") else None
    if own is None:
        return None
    if resolve(own, read_script(own / "gitdir").strip()) == folder / ".git":
        common = own.parent.parent
        is_worktree = own.parent.name == "worktrees" and bool(read_script(common / "HEAD"))
        return common if is_worktree else None
    named = re.search(r"^\s*worktree = (.+)", read_script(own / "config"), re.MULTILINE)
    return own if named and resolve(own, named[1]) == folder else None


def _check_named_paths(plan: SandboxPlan, layout: Layout) -> Iterator[tuple[str, str]]:
    for setting, path in plan.needed:
        missing = path if _is_hidden(path, layout) else _find_script_folder(resolve(path), layout)
        if missing is None:
            continue
        hint = f"add {missing} to sandbox_readable, if it holds no secret"
        if holds_secrets(missing) or is_within(missing, plan.hidden):
            hint = "move what it needs into a folder of its own, and add that to sandbox_readable"
        yield f"{setting} may need {missing}, which the sandbox hides", hint


def _find_script_folder(script: Path, layout: Layout) -> Path | None:
    """Return the hidden folder from which a script seems to load other files."""
    text = read_script(script)
    if not text or not _is_hidden(script.parent, layout):
        return None
    imports = " ".join(_IMPORT.findall(text))
    if imports:
        for folder in script.parents[:3]:
            is_package = any(_is_hidden(folder / name, layout) for name in _MANIFESTS)
            if is_package and not holds_secrets(folder):
                return folder
    imported = set(re.findall(r"[\w-]+", imports))
    for other in script.parent.iterdir():
        is_named = other.stem in imported or (other.suffix and other.name in text)
        if is_named and _is_hidden(other, layout):
            return script.parent
    return None
