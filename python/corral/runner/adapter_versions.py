"""Warn of what an adapter's version, or its Node.js, lacks. The adapter is never started."""

import functools
import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from corral.core import files
from corral.core.diagnosis.findings import Finding, warning
from corral.core.errors import CorralError
from corral.core.text import storable
from corral.runner.sandbox.confinement import Sandbox
from corral.runner.vendors.adapters import Adapter, format_install_command, load_adapters
from corral.runner.vendors.registry import find_command_vendor, find_vendor

NODE_TIMEOUT_S: Final = 5
_VERSION: Final = r"\d{1,9}\.\d{1,9}\.\d{1,9}"
_NIX_FOLDER: Final = re.compile(rf"[0-9a-z]{{32}}-(.+?)-({_VERSION})")
_NPX_ARGUMENT: Final = re.compile(rf"(.+)@({_VERSION})")


@dataclass(frozen=True, slots=True)
class Package:
    """`node_min` is 0 if the package names no Node.js version, or brings its own Node.js."""

    name: str
    version: str
    node_min: int = 0
    is_from_nix: bool = False


def check_adapter(
    command: Sequence[str], search_path: str, sandbox: Sandbox | None
) -> Iterator[Finding]:
    """Yield the warnings for an ACP command, which may start with `env`, `node` or `npx`."""
    node = "node"
    for word in command:
        if word.endswith("/node"):
            node = word
        package = _find_package(word, search_path)
        adapter = _find_adapter(package) if package else None
        if package and adapter:
            yield from _check_version(package, adapter)
            yield from _check_node(package, node, search_path, sandbox)
            return


def check_retries(command: Sequence[str], search_path: str) -> Iterator[Finding]:
    """Yield a warning that names the failures after which `auto_continue` cannot help."""
    vendor = find_command_vendor(command)
    name = vendor.program or "this agent"
    for word in command:
        package = _find_package(word, search_path)
        if package and _find_adapter(package):
            vendor = find_vendor(package.name, package.version)
            name = f"{_drop_scope(package.name)} {package.version}"
            break
    failures = []
    if not vendor.reports_resets:
        failures.append("a usage limit")
    if not vendor.keeps_interrupted_calls:
        failures.append("a kill or a restart")
    if not failures:
        return
    text = f"auto_continue cannot retry a task of {name} after {', '.join(failures)}"
    capable = "claude-agent-acp 0.117 or codex-acp 2.13, or newer"
    if vendor.version is None and vendor.reports_resets:  # a wrapper may hide what it runs
        text += f", unless it runs {capable}"
    yield warning("auto_continue", "retry_unsupported", text, f"send !retry then, or use {capable}")


def find_update(command: Sequence[str], search_path: str, version_min: str) -> str:
    """Return how to update an adapter that is known to be older than this, or nothing."""
    for word in command:
        package = _find_package(word, search_path)
        adapter = _find_adapter(package) if package else None
        if package and adapter and _parse_version(package.version) < _parse_version(version_min):
            return "".join(finding.hint for finding in _check_version(package, adapter))
    return ""


def is_published_adapter(program: str, search_path: str) -> bool:
    """Whether a program is an adapter's npm package itself, and no wrapper around it."""
    package = _find_package(program, search_path)
    return package is not None and not package.is_from_nix and _find_adapter(package) is not None


def _check_version(package: Package, adapter: Adapter) -> Iterator[Finding]:
    installed = _parse_version(package.version)
    if installed >= _parse_version(adapter.version):
        return
    name = _drop_scope(adapter.npm)
    text = f"{name} {package.version} is older than the recommended {adapter.version}"
    lacks = [
        lack for last, lack in adapter.lacks_up_to.items() if installed <= _parse_version(last)
    ]
    consequence = "; ".join(lacks) or "it may lack the newest models"
    text += f": {consequence}"
    install = format_install_command(adapter.npm, adapter.version, adapter.node_min)
    hint = f"update it with: {install}"
    if package.is_from_nix:
        hint = "update nixpkgs, or override the package with a newer version"
    elif package.name != adapter.npm:
        hint = f"uninstall it, then run: {install}"
    yield warning(f"adapter {name}", "adapter_outdated", text, hint)


def _check_node(
    package: Package, program: str, search_path: str, sandbox: Sandbox | None
) -> Iterator[Finding]:
    if not package.node_min:
        return
    node = shutil.which(program, path=search_path)
    if node is None:
        problem = "node is not on the agent's PATH"
    else:
        version = _find_node_version(node, search_path, sandbox)
        if version is None or _parse_version(version)[0] >= package.node_min:
            return
        problem = f"{node} is Node.js {version}"
    needed = f"Node.js {package.node_min} or newer"
    text = f"{_drop_scope(package.name)} {package.version} needs {needed}, but {problem}"
    hint = f"install {needed}, put it first on the agent's PATH, and restart"
    yield warning("Node.js", "node_outdated", storable(text), hint)


def _find_node_version(node: str, search_path: str, sandbox: Sandbox | None) -> str | None:
    """Return None if it is unknown. A `node` that a sandboxed agent can replace is not run."""
    variables = {"NODE": str(Path(node).absolute()), "PATH": search_path}
    if sandbox:
        variables = sandbox.adapt_for_outside(variables)
    if "NODE" not in variables:
        return None
    try:
        changed_ns = Path(node).stat().st_ctime_ns
    except OSError:
        return None
    return _run_node_version(variables["NODE"], variables["PATH"], changed_ns)


@functools.lru_cache
def _run_node_version(node: str, search_path: str, _changed_ns: int) -> str | None:
    """Run `node --version`, once for each state of the file."""
    try:
        printed = subprocess.check_output(
            [node, "--version"],
            cwd="/",
            env={"PATH": search_path},
            stdin=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            timeout=NODE_TIMEOUT_S,
        )
    except OSError, subprocess.SubprocessError:
        return None
    match = re.match(f"v({_VERSION})", printed.decode(errors="replace"))
    return match[1] if match else None


def _find_adapter(package: Package) -> Adapter | None:
    """Match by the name alone: nixpkgs has no scopes, and early adapters had another one."""
    for adapter in load_adapters():
        if _drop_scope(package.name) in {_drop_scope(adapter.npm), adapter.program}:
            return adapter
    return None


def _find_package(word: str, search_path: str) -> Package | None:
    """Identify a word's package by its npx version, its Nix folder or its `package.json`."""
    if match := _NPX_ARGUMENT.fullmatch(word):
        return Package(match[1], match[2])
    program = shutil.which(word, path=search_path)
    if program is None:
        return None
    folders = Path(os.path.realpath(program)).parents
    for folder in folders:
        if match := _NIX_FOLDER.match(folder.name):
            return Package(match[1], match[2], is_from_nix=True)
    for folder in folders:
        if package := _read_manifest(folder / "package.json"):
            return package
    return None


def _read_manifest(path: Path) -> Package | None:
    try:
        manifest = files.read_config(path) if path.is_file() else {}
    except OSError, CorralError:
        return None
    version = re.match(_VERSION, str(manifest.get("version")))
    if version is None:
        return None
    engines = manifest.get("engines")
    node_range = engines.get("node") if isinstance(engines, dict) else ""
    node_min = re.match(r"(?:>=|\^)\s*(\d{1,9})", str(node_range))
    return Package(
        name=str(manifest.get("name")),
        version=version[0],
        node_min=int(node_min[1]) if node_min else 0,
    )


def _drop_scope(name: str) -> str:
    return name.rpartition("/")[2]


def _parse_version(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))
