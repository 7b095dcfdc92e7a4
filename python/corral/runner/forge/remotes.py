"""Derive a project's forge and repository from its settings and its remote. No I/O."""

import re
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import urlsplit

from corral.core.errors import ConfigError
from corral.runner.network.hosts import Host, parse_url
from corral.runner.network.plan import ForgePlan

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
_FIRST_START: Final = "if a corral.toml lacks the project, start once without --project-token"


def plan_forge(project: Mapping[str, Any], remote: str, server: Host) -> ForgePlan:
    """`server` is that of the URL `remote`, after any SSH alias. Raises `ConfigError`."""
    is_http = parse_url(remote) is not None
    url = project.get("forge_url", "").rstrip("/") or _derive_origin(remote, server)
    host = parse_url(url)
    if host is None or not _ROOT.fullmatch(url):
        raise ConfigError("forge_url must be like https://git.example.org, without a login")
    if url.startswith("http://") and not host.is_localhost:
        problem = "a token goes over plain HTTP only to localhost; set an HTTPS forge_url"
        raise ConfigError(problem, hint=_FIRST_START)
    kind = project.get("forge") or _KINDS.get(host.name)
    if not kind:
        problem = f'set forge to "github", "gitlab" or "gitea", whichever {host.name} runs'
        raise ConfigError(problem, hint=_FIRST_START)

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


def _derive_origin(remote: str, server: Host) -> str:
    name = _WEB_HOSTS.get(server.name, server.name)
    if parse_url(remote) is None:
        return f"https://{Host(name)}"
    if urlsplit(remote).scheme == "http":
        return f"http://{server.authority}"
    return f"https://{Host(name, server.port)}"
