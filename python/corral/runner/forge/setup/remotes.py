"""Derive a project's forge and repository from its settings and its remote. No I/O."""

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final
from urllib.parse import urlsplit

from corral.core.errors import ConfigError
from corral.runner.network.hosts import Host, parse_url
from corral.runner.network.plan import ForgePlan
from corral.runner.protocol.forge_route import Upstream

FORK_HINT: Final = "for pull requests inside the fork, set a base_branch such as origin/main"
_KINDS: Final = {
    "github.com": "github",
    "gitlab.com": "gitlab",
    "codeberg.org": "gitea",
    "gitea.com": "gitea",
}
_WEB_HOSTS: Final = {
    "ssh.github.com": "github.com",
    "www.github.com": "github.com",
    "altssh.gitlab.com": "gitlab.com",
}
_SERVER: Final = re.compile(r"\A(?:[\w+]+://[^/]*|[^/]*:)")
_SEGMENT: Final = r"(?!\.\.?(?:/|\Z))[\w.-]+"
_REPOSITORY: Final = re.compile(rf"{_SEGMENT}(/{_SEGMENT})+", re.ASCII)
_ROOT: Final = re.compile(rf"https?://[^/@?#\s]+(/{_SEGMENT})*", re.ASCII)


def plan_forge(
    project: Mapping[str, Any], remote: str, server: Host, project_name: str = "NAME"
) -> ForgePlan:
    """Work out a project's kind of forge, web address and repository from its git remote.

    The project's `forge` and `forge_url` settings take precedence. `server` is the host of the URL
    `remote`, after any SSH alias. Raises `ConfigError`, which names the setting to add or correct.
    """
    is_http = parse_url(remote) is not None
    url = project.get("forge_url", "").rstrip("/") or _derive_origin(remote, server)
    host = parse_url(url)
    if host is None or not is_web_root(url):
        raise ConfigError("forge_url must be like https://git.example.org, without a login")
    kind = project.get("forge") or _KINDS.get(host.name)
    kind_flag = f"--project-forge {project_name}=KIND"
    url_flag = f"--project-forge-url {project_name}=URL"
    if url.startswith("http://") and not host.is_localhost:
        problem = "a token goes over plain HTTP only to localhost; set an HTTPS forge_url"
        hint = f"as a flag: {url_flag}"
        if not kind:
            hint += f"; also name github, gitlab or gitea with {kind_flag}"
        raise ConfigError(problem, hint=hint)
    if not kind:
        problem = f'set forge to "github", "gitlab" or "gitea", whichever {host.name} runs'
        hint = f"as a flag: {kind_flag}"
        if not (is_http or project.get("forge_url")):
            hint += f"; unless its web address is {url}, also set forge_url, or {url_flag}"
        raise ConfigError(problem, hint=hint)

    path = _SERVER.sub("", remote)
    if is_http:
        path = path.removeprefix(f"{urlsplit(url).path}/")
    path = path.strip("/").removesuffix(".git")
    if not _REPOSITORY.fullmatch(path):
        raise ConfigError("its remote's path is not like OWNER/NAME")
    if kind != "gitlab":  # which alone has subgroups
        *subpath, owner, name = path.split("/")
        path = f"{owner}/{name}"
        if is_http and not project.get("forge_url"):
            url = "/".join([url, *subpath])
    return ForgePlan(variable=project["token_env"], kind=kind, url=url, repository=path)


def describe_fork(repository: str, upstream: Upstream) -> str:
    """Return the warning that a project's token is for a fork, and cannot open pull requests.

    The start, the doctor and the rehearsal all show it.
    """
    return (
        f"the base follows {upstream.remote}/{upstream.branch} in {upstream.repository}, and the "
        f"token is for the fork {repository}, so you must open each pull request by hand"
    )


def describe_reads(repository: str, upstreams: Iterable[str]) -> str:
    """Return what git reads through a token's proxy, for the start and the rehearsal."""
    names = [repository, *(f"the upstream {upstream}" for upstream in upstreams)]
    return f"Git reads {', '.join(names)} and Git LFS files through the token's proxy"


def leads_to_forge(entry: Host, url: str) -> bool:
    """Whether an allowed host reaches the forge with this web address, by git or by its API."""
    forge = parse_url(url)
    if forge is None:
        return False
    if not forge.is_domain:  # such a machine's other ports are usually other servers
        return forge.is_listed([entry])
    hosts = (forge, Host(f"api.{forge.name}", forge.port))
    return any(name_web_host(entry) == host.name or host.is_covered([entry]) for host in hosts)


def is_web_root(url: str) -> bool:
    """Whether the URL can be a forge's web address: HTTP or HTTPS, with no login or query."""
    return _ROOT.fullmatch(url) is not None


def name_web_host(server: Host) -> str:
    """Return the web host of a git server, such as `github.com` for `ssh.github.com`."""
    return _WEB_HOSTS.get(server.name, server.name)


def _derive_origin(remote: str, server: Host) -> str:
    """Return the forge's likely web address, without a path. An SSH remote gives HTTPS."""
    name = name_web_host(server)
    if parse_url(remote) is None:
        return f"https://{Host(name)}"
    if urlsplit(remote).scheme == "http":
        return f"http://{server.authority}"
    return f"https://{Host(name, server.port)}"
