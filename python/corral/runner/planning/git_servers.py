"""Find the servers of a project's remotes, in settings that no sandboxed agent can write."""

import os
import re
import shlex
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from corral.core.errors import UsageError
from corral.runner.network.hosts import Host, parse_host, parse_url
from corral.runner.projects.repositories import git_settings
from corral.runner.sandbox.confinement import Sandbox, build_ssh_command
from corral.runner.sandbox.layout import is_within
from corral.runner.sandbox.programs import trace_links

_TIMEOUT_S: Final = 20
_HOST: Final = r"(?:[^@/]+@)?(?:(\w[\w.-]*)|\[([\da-fA-F:]+)\])"
_URL: Final = re.compile(rf"(?:git\+)?ssh://{_HOST}(?::(\d+))?(?:/.*)?", re.ASCII)
# As in git@host:path. The empty group stands for the port, which this form lacks.
_SHORT_URL: Final = re.compile(rf"{_HOST}():(?!//|:).*", re.ASCII)


class Server(NamedTuple):
    host: str  # may be an alias in the user's SSH configuration
    port: str


def list_servers(repository: Path, variables: Mapping[str, str]) -> list[Host]:
    urls = dict.fromkeys(ask_git(variables, str(repository), "remote", "-v").split())
    servers = dict.fromkeys(find_server(url, variables) for url in urls)
    return [server for server in servers if server]


def find_server(url: str, variables: Mapping[str, str]) -> Host | None:
    ssh = parse_server(url)
    if ssh is None:
        return parse_url(url)
    options = read_ssh_options(variables, ssh.host)
    port = int(ssh.port or options.get("port", "22"))
    return parse_host(Host(options.get("hostname", ssh.host), port).authority)


def is_changeable(
    repository: Path, variables: Mapping[str, str], sandboxes: Sequence[Sandbox]
) -> bool:
    """Whether an agent can write any file from which git takes the repository's settings."""
    listing = ask_git(variables, str(repository), *git_settings.LIST_SETTINGS, "--show-origin")
    origins = {origin.removeprefix("file:") for origin in listing.split("\0")[1::3]}
    steps: list[Path] = []
    for origin in (".git", *origins):
        real, links = trace_links(repository / origin)
        steps += [real, *links]
    for sandbox in sandboxes:
        frozen = [Path(os.path.realpath(path)) for path in sandbox.plan.frozen]
        writable = sandbox.list_changeable()
        if any(is_within(step, writable) and not is_within(step, frozen) for step in steps):
            return True
    return False


def parse_server(url: str) -> Server | None:
    """Return the server of a git URL for SSH. An agent may have chosen the URL."""
    match = _URL.fullmatch(url) or _SHORT_URL.fullmatch(url)
    if match is None:
        return None
    name, ipv6_address, port = match.groups()
    return Server(name or ipv6_address, port or "")


def read_ssh_options(variables: Mapping[str, str], host: str) -> dict[str, str]:
    ssh = build_ssh_command(variables.get("HOME", ""))
    listing = read_output(variables, *ssh, "-G", "--", host)
    return dict(line.split(" ", 1) for line in listing.splitlines() if " " in line)


def ask_git(variables: Mapping[str, str], repository: str, *arguments: str) -> str:
    return read_output(variables, "git", "-C", repository, *git_settings.ALLOW_BARE, *arguments)


def read_output(variables: Mapping[str, str], *command: str) -> str:
    """Return a command's output, or nothing if it fails."""
    try:
        done = subprocess.run(
            command, env=variables, input=b"", capture_output=True, timeout=_TIMEOUT_S, check=False
        )
    except subprocess.TimeoutExpired:
        raise UsageError(f"{shlex.join(command)!r} took over {_TIMEOUT_S} s") from None
    return "" if done.returncode else os.fsdecode(done.stdout)
