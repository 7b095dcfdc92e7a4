"""Find the servers of a project's remotes, in settings that no sandboxed agent can write."""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path

from corral.local.push_access import ask_git, parse_server, read_ssh_options
from corral.runner.network.hosts import Host, parse_host, parse_url
from corral.runner.projects import git_settings
from corral.runner.sandbox.confinement import Sandbox
from corral.runner.sandbox.layout import is_within
from corral.runner.sandbox.programs import trace_links


def list_servers(
    repository: Path, variables: Mapping[str, str], proxied: Sequence[str] = ()
) -> list[Host]:
    """Leave out the SSH servers of `proxied` URLs, where a key would get around the filter."""
    urls = dict.fromkeys(ask_git(variables, str(repository), "remote", "-v").split())
    servers = {url: find_server(url, variables) for url in urls}
    closed = [servers.get(url) for url in proxied if parse_server(url)]
    return [server for server in dict.fromkeys(servers.values()) if server and server not in closed]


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
