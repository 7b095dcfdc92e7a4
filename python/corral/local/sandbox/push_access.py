"""`corral sandbox --ssh-key`: give a private home a key, the servers' host keys and an identity.

The user's settings are read outside the sandbox. The result is a script that writes inside it.
"""

import os
import shlex
import shutil
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from corral.core.errors import UsageError
from corral.local.stack.shared_identity import ADDRESS_KEYS, GIT_KEYS
from corral.runner.planning.git_servers import (
    Server,
    ask_git,
    parse_server,
    read_output,
    read_ssh_options,
)
from corral.runner.projects.repositories import git_settings
from corral.runner.sandbox.confinement import Sandbox, SandboxPlan
from corral.runner.sandbox.system_files import SSH_KEY

_START: Final = f"""set -e; umask 077; cd; mkdir -p .ssh/hosts
key={SSH_KEY}
[ -e $key ] || [ -L $key ] || ssh-keygen -q -t ed25519 -N '' -C "$1" -f $key </dev/null
touch .ssh/config .ssh/known_hosts
grep -qxF 'Include hosts/*' .ssh/config || printf '\\nHost *\\nInclude hosts/*\\n' >>.ssh/config"""
_END: Final = """echo 'Register this on the server, as a deploy key with write access.' >&2
echo 'Do not add it to your own account. GitHub needs another key for each repository:' >&2
echo 'see docs/how-to/sandbox.md.' >&2
ssh-keygen -y -P '' -f $key"""


def build_key_command(plan: SandboxPlan, hosts: Sequence[str]) -> list[str]:
    """Return the command to run inside. `hosts` adds to the servers of the agent's remotes."""
    variables = Sandbox(plan).adapt_for_outside(os.environ)
    for program, package in (("ssh", "openssh-client"), ("git", "git")):
        if shutil.which(program, path=variables["PATH"]) is None:
            raise UsageError(f"{program} is not on the PATH", hint=f"install the package {package}")
    servers = []
    for host in hosts:
        server = parse_server(f"ssh://{host}") or parse_server(host)
        if server is None:
            raise UsageError(f"--ssh-key: {host!r} is not HOST, HOST:PORT or an SSH URL")
        servers.append(server)
    repositories = _list_repositories(plan)
    for repository in repositories:
        remotes = ask_git(variables, repository, "remote", "-v")
        servers += [server for word in remotes.split() if (server := parse_server(word))]
    if not servers:
        _warn("no remote of the agent uses SSH; name the server with --ssh-key HOST")
    first_repository = repositories[0] if repositories else "/"
    lines = [_START, *_copy_git_settings(first_repository, variables)]
    for server in dict.fromkeys(servers):
        lines += _copy_server(server, variables)
    return ["/bin/sh", "-c", "\n".join([*lines, _END]), "sh", f"corral-{plan.home.name}"]


def _list_repositories(plan: SandboxPlan) -> list[str]:
    """Return the agent's folders, those directly in them, and the sources of its clones."""
    roots = [*plan.workplaces, *plan.writable]
    folders = list(roots)
    for root in roots:
        folders += [git.parent for git in sorted(root.glob("*/.git"))]
    return [
        str(folder)
        for folder in (*folders, *plan.frozen)
        if os.path.lexists(folder / ".git") or os.path.lexists(folder / "HEAD")
    ]


def _copy_git_settings(repository: str, variables: Mapping[str, str]) -> Iterator[str]:
    """Yield commands that set the user's global values, where the private home has none."""
    listing = ask_git(variables, repository, *git_settings.LIST_SETTINGS)
    settings = [
        setting for setting in git_settings.parse_settings(listing) if setting.scope == "global"
    ]
    commands: dict[str, list[str]] = {}
    for key, value, _ in git_settings.select_copied(settings):
        if key.startswith(GIT_KEYS):
            command = shlex.join(["git", "config", "--global", "--add", key, value])
            commands.setdefault(key, []).append(command)
    for key, additions in commands.items():
        yield f"if ! git config --global --includes {shlex.quote(key)} >/dev/null; then"
        yield from additions
        yield _format_report(f"Copied git's {key}.")
        yield "fi"


def _copy_server(server: Server, variables: Mapping[str, str]) -> Iterator[str]:
    """Yield commands that store a server's address, and the host keys that the user trusts."""
    options = read_ssh_options(variables, server.host)
    if "hostname" not in options:
        _warn(f"`ssh -G {server.host}` fails; correct your SSH configuration and repeat this")
        return
    if options.keys() & {"proxyjump", "proxycommand"}:
        _warn(f"your proxy for {server.host} is not copied; set it in the private .ssh/config")
    address = [f'  {key} "{options[key]}"' for key in ADDRESS_KEYS if key in options]
    yield f"{_format_output(f'Host {server.host}', *address)} >.ssh/hosts/{server.host}"
    port = server.port or options["port"]
    plain = options["hostname"]
    name = options.get("hostkeyalias") or (plain if port == "22" else f"[{plain}]:{port}")
    known = f"{options.get('userknownhostsfile', '')} {options.get('globalknownhostsfile', '')}"
    keys = _find_host_keys(name, known.split(), variables)
    if not keys and "hostkeyalias" not in options:  # ssh too tries the name without the port
        keys = _find_host_keys(plain, known.split(), variables)
    if not keys:
        _warn(f"you have no host key for {name}; connect to it once yourself, and repeat this")
        return
    yield f"ssh-keygen -R {shlex.quote(name)} -f .ssh/known_hosts >/dev/null 2>&1 || true"
    yield f"{_format_output(*keys)} >>.ssh/known_hosts"
    yield _format_report(f"Copied the host keys that you trust for {name}.")


def _find_host_keys(name: str, paths: Sequence[str], variables: Mapping[str, str]) -> list[str]:
    lines = []
    for path in paths:
        file = str(Path(path).expanduser())
        lines += read_output(variables, "ssh-keygen", "-F", name, "-f", file).splitlines()
    return [line for line in lines if not line.startswith("#")]


def _format_output(*lines: str) -> str:
    return shlex.join(["printf", r"%s\n", *lines])


def _format_report(line: str) -> str:
    return f"{_format_output(line)} >&2"


def _warn(text: str) -> None:
    print(f"sandbox: warning: {text}", file=sys.stderr, flush=True)
