"""Find what a failed command may have lacked. Its output yields only advice, and opens nothing."""

import os
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from corral.core.system import procfs
from corral.runner.network.hosts import LOCALHOST, Host, parse_entries
from corral.runner.network.launch import can_keep_port
from corral.runner.network.relays import plan_relays
from corral.runner.network.spec import UNPRIVILEGED_PORT_MIN
from corral.runner.projects.clones.manifests import read_manifest
from corral.runner.rehearsal.results import Need, Remedy
from corral.runner.rehearsal.stage import Stage

NAMES_MAX: Final = 5
_PORT: Final = r"(localhost|127\.0\.0\.1|::1|port)[^0-9a-z]{1,6}([0-9]{2,5})"  # also for git grep
_REFUSED: Final = re.compile(r"(?i)conn\w* ?refused|(n't|not|unable to|failed to) connect")
_IN_USE: Final = re.compile(r"(?i)EADDRINUSE|address (already )?in use|port .{0,20}in use")
_NO_NETWORK: Final = re.compile(r"in name resolution|ENETUNREACH|is unreachable")
_UNRESOLVED: Final = re.compile(
    r'(?:EAI_AGAIN|ENOTFOUND|UnknownHostException:|resolve host:|translate host name) "?(\w[\w.-]+)'
)
_UNREACHED: Final = re.compile(r"ENETUNREACH ([0-9.]+:[0-9]+)")
_NAME: Final = r"([\w./+-]{1,200})"
_NO_PROGRAM: Final = (
    rf": {_NAME}: (?:command )?not found",  # shells
    rf"[`']{_NAME}[`'] (?:was )?not found",  # hooks
    rf"\b(?:make(?:\[\d+\])?|env): [^\w./]?{_NAME}\W?: No such file",
    rf"child_exception_type.*\n.*No such file or directory: '{_NAME}'",  # Python
    rf"spawn(?:Sync)? {_NAME} ENOENT",  # Node.js
)
_NOT_INSTALLED: Final = re.compile(
    r"not found|(Cannot|Couldn.t) find|(venv|node_modules)/\S+ No such"
)
_PATH: Final = re.compile(r"(?<![\w./])/[\w./+@-]+")
_VARIABLES_FILE: Final = re.compile(r"\.env(\..+)?|.+\.env")
_VENVS: Final = (".venv", "venv")
_DEV_SHELLS: Final = {"flake.nix": "", "shell.nix": "--file shell.nix "}


async def find_causes(stage: Stage, output: str) -> list[Need]:
    output = re.sub(r"\x1b\[[0-9;]*m", "", output)
    needs = await _find_programs(stage, output)
    needs += _select_ignored(await stage.list_ignored(), output)
    needs += await _find_sockets(stage, output)
    needs += await find_ports(stage, output)
    if stage.setup.sandbox.network:
        needs += _find_unresolved(output)
    needs += await _find_held_ports(stage, output)
    if re.search(r"(?i)(socket|AF_UNIX).{0,300}too long", output):
        length = len(bytes(stage.workplace.directory))
        needs.append(Need(f"A clone's path has {length} bytes, so put Unix sockets in /tmp."))
    return needs or _suggest_script(stage)


async def find_check_causes(stage: Stage, output: str) -> list[Need]:
    """Like `find_causes`, and also name what the agent has and a check lacks."""
    needs = await find_causes(stage, output)
    for name in _list_missing_programs(output):
        if await stage.shell.test('case $(command -v "$1") in "$HOME"/*) ;; *) false; esac', name):
            text = f"Only the agent's home has {name}, and a check has another. Install it outside."
            needs.append(Need(text, Remedy.TOOLS))
    if "read-only file system" in output.lower():
        text = "A check writes only its clone, its home and /tmp, and not sandbox_writable."
        needs.append(Need(text))
    return needs


def _list_missing_programs(output: str) -> list[str]:
    names = []
    for pattern in _NO_PROGRAM:
        names += re.findall(pattern, output)
    return list(dict.fromkeys(names))[:NAMES_MAX]


async def _find_programs(stage: Stage, output: str) -> list[Need]:
    needs = []
    for name in _list_missing_programs(output):
        if not await stage.shell.test('command -v "$1" || test -e "$1"', name):
            needs += explain_missing(stage, name)
    if module := re.search(r"No module named '?([\w.]+)", output):
        text = f"Python lacks {module[1]}. Write a bash file that installs and activates a venv."
        needs += _suggest_script(stage) or [Need(text, Remedy.SCRIPT, "FILE")]
    return needs


def explain_missing(stage: Stage, name: str) -> list[Need]:
    """Return nothing if the name may be a data file's."""
    text = f"The sandbox has no program {name}."
    path = shutil.which(name, path=stage.setup.plan.environment.get("PATH"))
    if path and name.startswith("/"):
        return [Need(text, Remedy.READABLE, name)]
    if "/" in name or (path is None and re.search(r"\.[a-z]", name)):
        return []
    if path is None and (script := _suggest_script(stage)):
        return [Need(text), *script]
    return [Need(text, Remedy.TOOLS)]


def _suggest_script(stage: Stage) -> list[Need]:
    """Offer the original's dev shell or virtual environment to a project that has no script."""
    if stage.workplace.script:
        return []
    for file, option in _DEV_SHELLS.items():
        if os.path.lexists(Path(stage.original, file)):
            command = f"nix print-dev-env {option}--profile .dev-profile >agent-env.sh"
            text = f"If it needs the dev shell, run this in {stage.original}: {command}"
            return [Need(text, Remedy.SCRIPT, "agent-env.sh")]
    for folder in _VENVS:
        if os.path.lexists(Path(stage.original, folder, "pyvenv.cfg")):
            return [Need(f"It may need your {folder}.", Remedy.SCRIPT, f"{folder}/bin/activate")]
    return []


def _select_ignored(names: list[str], output: str) -> list[Need]:
    needs = []
    for name in names:
        last = Path(name).name
        text = f"The clone lacks the ignored {name}."
        if last in (*_VENVS, "node_modules"):
            if _NOT_INSTALLED.search(output):
                needs.append(Need(f"{text} The command or an environment_script can install it."))
        elif name.endswith("/"):
            is_cache = last.startswith((".", "_"))
            if name in output and not is_cache:
                needs.append(Need(text, Remedy.IGNORED_FILE, f"{name}**"))
        elif last in output or _VARIABLES_FILE.fullmatch(last):
            needs.append(Need(text, Remedy.IGNORED_FILE, name))
    return needs[:NAMES_MAX]


async def _find_sockets(stage: Stage, output: str) -> list[Need]:
    needs = []
    for path in _list_sockets(output):
        if not await stage.shell.test('test -e "$1"', path):
            text = f"The socket {path} is hidden. Through it, the agent would have your rights."
            needs.append(Need(text, Remedy.READABLE, path))
    return needs


def _list_sockets(output: str) -> Iterator[str]:
    for path in dict.fromkeys(_PATH.findall(output)):
        if os.access(path, os.F_OK) and Path(path).is_socket():
            yield path


def _find_unresolved(output: str) -> list[Need]:
    hosts = [f"{name}:PORT" for name in _UNRESOLVED.findall(output)] + _UNREACHED.findall(output)
    if not hosts and _NO_NETWORK.search(output):
        hosts = ["HOST:PORT"]
    text = "A tool bypassed the proxy, so name its server exactly, with the port."
    return [Need(text, Remedy.HOST, host) for host in dict.fromkeys(hosts)][:NAMES_MAX]


async def _find_held_ports(stage: Stage, output: str) -> list[Need]:
    """A relay holds a port of localhost, and without nftables that of any other host."""
    network = stage.setup.sandbox.network
    if network is None or not _IN_USE.search(output):
        return []
    sockets = await stage.shell.ask("cat /proc/net/tcp")
    held = []
    for host in plan_relays(network, parse_entries(network.hosts)):
        is_listening = f":{host.port:04X} 00000000:0000 0A" in sockets
        if is_listening and host.port >= UNPRIVILEGED_PORT_MIN:
            held.append(host)
    named = [host for host in held if re.search(rf"\b{host.port}\b", output)]
    needs = []
    for host in named or held:
        way_out = "remove that entry" if host.is_localhost else "bind 127.0.0.1 and not 0.0.0.0"
        text = f"The allowed {host} holds its port in the sandbox. If a server needs that port"
        needs.append(Need(f"{text}, {way_out}, or choose another."))
    return needs[:NAMES_MAX]


async def find_ports(stage: Stage, output: str) -> list[Need]:
    """No proxy sees a connection to the sandbox's own loopback, so look for the port's number."""
    network = stage.setup.sandbox.network
    if network is None:
        return []
    entries = parse_entries((*stage.workplace.narrow_network(network).hosts, *network.closed))
    ports = {port for port, _ in procfs.list_listeners()}
    for forge in stage.setup.plan.forges.values():  # an open port would get around its filter
        ports -= _read_ports(" ".join([forge["url"], *forge.get("remotes", ())]))
    hidden = {port for port in ports if not Host(LOCALHOST, port).is_listed(entries)}
    named = hidden & _read_ports(output)
    if not named:
        tracked = await stage.shell.ask('env; git grep -hoIiE "$1" | head -n 9999', _PORT)
        copied = read_manifest(stage.workplace.directory).copied.values()
        named = hidden & _read_ports("\n".join([tracked, *copied]))
    hosts = [Host(LOCALHOST, port) for port in sorted(named)]
    needs = [
        Need(
            f"It may need this machine's port {host.port}, which is closed.", Remedy.HOST, str(host)
        )
        for host in filter(can_keep_port, hosts)
    ]
    if not needs and _REFUSED.search(output):
        text = "A connection failed. A server on this machine must run, on an allowed port."
        needs.append(Need(text, Remedy.HOST, f"{LOCALHOST}:PORT"))
    return needs[:NAMES_MAX]


def _read_ports(text: str) -> set[int]:
    return {int(port) for _, port in re.findall(_PORT, text, re.IGNORECASE)}
