"""Read an issue's blockers, and parse the pull requests that say that they close it.

| Forge | Lists blockers at | A blocker that the token may not read |
| --- | --- | --- |
| GitHub | `/dependencies/blocked_by` | is only in the issue's own count |
| GitLab | `/links`, in paid tiers | is only in GraphQL's `blockedByCount` |
| Gitea | `/dependencies` | is listed, perhaps without its number and state |

A server or plan without such links refuses the list, and so nothing blocks there.
"""

import re
from collections.abc import Iterable
from typing import Any, Final, NamedTuple
from urllib.parse import quote, unquote

from corral.core.wire.issues import PullLink
from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import PAGES_MAX, ForgeError, IgnoreRefusal
from corral.runner.forge.facts import Issue

GITHUB_CLOSING_FIELDS: Final = (
    "closedByPullRequestsReferences(first: 100) { nodes { number url state } }"
)
_GITLAB_COUNT_QUERY: Final = (
    "query($path: ID!, $iid: String!) "
    "{ project(fullPath: $path) { issue(iid: $iid) { blockedByCount } } }"
)
_GITEA_PAGE_ITEMS: Final = 20  # below the default of 30, because a page does not say if it is last
_REPOSITORY: Final = re.compile(r"[\w.-]++(?:/[\w.-]++)++", re.ASCII)


class IssueName(NamedTuple):
    """An issue on the route's server."""

    number: int
    repository: str = ""  # empty for the route's own

    def __str__(self) -> str:
        """Return the name as an `Entry` has it among its `blockers`."""
        return f"{self.repository}#{self.number}" if self.repository else str(self.number or "")


UNREADABLE: Final = IssueName(0)


async def read_blockers(forge: Forge, issue: Issue) -> list[IssueName]:
    """Return the open issues that block this one. Those that cannot be read count as open."""
    blockers = await list_blockers(forge, IssueName(issue.number))
    count = issue.open_blockers
    if forge.route["kind"] == "gitlab":
        count = await _count_on_gitlab(forge, issue.number)
    return [*blockers, UNREADABLE] if count > len(blockers) else blockers


async def list_blockers(forge: Forge, issue: IssueName) -> list[IssueName]:
    """Return the open blockers that the forge lists for an issue of any of its repositories."""
    kind = forge.route["kind"]
    root = forge.locate_api()
    if issue.repository:
        safe = "" if kind == "gitlab" else "/"
        root = root.removesuffix(quote(forge.route["repository"], safe))
        root += quote(issue.repository, safe)
    with IgnoreRefusal():
        return list(dict.fromkeys(await _LISTERS[kind](forge, f"{root}/issues/{issue.number}")))
    return []


async def _list_on_github(forge: Forge, url: str) -> list[IssueName]:
    items = await forge.client.read_pages(f"{url}/dependencies/blocked_by")
    return [
        _name_issue(forge, item["number"], unquote(item["repository_url"].partition("/repos/")[2]))
        for item in items
        if item["state"] != "closed"
    ]


async def _list_on_gitlab(forge: Forge, url: str) -> list[IssueName]:
    items = await forge.client.read_pages(f"{url}/links")
    return [
        _name_issue(forge, item["iid"], item["references"]["full"].partition("#")[0])
        for item in items
        if item["link_type"] == "is_blocked_by" and item["state"] != "closed"
    ]


async def _list_on_gitea(forge: Forge, url: str) -> list[IssueName]:
    items: list[Any] = []
    for page in range(1, PAGES_MAX + 1):
        query = {"limit": _GITEA_PAGE_ITEMS, "page": page}
        added = await forge.client.call("GET", f"{url}/dependencies", **query) or []
        items += added
        if len(added) != _GITEA_PAGE_ITEMS:
            break
    return [
        _name_issue(forge, item["number"], (item.get("repository") or {}).get("full_name", ""))
        for item in items
        if item["state"] != "closed"
    ]


_LISTERS: Final = {"github": _list_on_github, "gitlab": _list_on_gitlab, "gitea": _list_on_gitea}


def _name_issue(forge: Forge, number: int, repository: str) -> IssueName:
    """The repository becomes part of a request's path, so it must be a plain name."""
    is_plain = _REPOSITORY.fullmatch(repository) and not {".", ".."} & set(repository.split("/"))
    if not (number and is_plain):
        return UNREADABLE
    is_own = repository.casefold() == forge.route["repository"].casefold()
    return IssueName(int(number), "" if is_own else repository)


async def query_gitlab(forge: Forge, query: str, number: int) -> Any:
    """Return GraphQL's response about an issue or merge request, or {} after a lasting error."""
    variables = {"path": forge.route["repository"], "iid": str(number)}
    url = f"{forge.route['url']}/api/graphql"
    try:
        return await forge.client.call("POST", url, {"query": query, "variables": variables})
    except ForgeError as error:
        if error.is_temporary:
            raise
        return {}


async def _count_on_gitlab(forge: Forge, number: int) -> int:
    """Return the number of open blockers, or 0 if the edition has no such field."""
    response = await query_gitlab(forge, _GITLAB_COUNT_QUERY, number)
    project = (response.get("data") or {}).get("project") or {}
    return int((project.get("issue") or {}).get("blockedByCount") or 0)


def parse_github_closing(fields: Any) -> list[PullLink]:
    """Read the response to `GITHUB_CLOSING_FIELDS`, which has merged pull requests too."""
    nodes = (fields.get("closedByPullRequestsReferences") or {}).get("nodes") or ()
    return [
        PullLink(int(node["number"]), node["url"])
        for node in nodes
        if node and node["state"] == "OPEN"
    ]


def parse_gitlab_closing(items: Iterable[Any]) -> list[PullLink]:
    return [
        PullLink(int(item["iid"]), item["web_url"])
        for item in items
        if item["state"] not in ("closed", "merged")
    ]


def parse_gitea_closing(references: Iterable[Any]) -> list[PullLink]:
    """Read a timeline's references. An edit that removes the keyword changes their action."""
    sources = [event["ref_issue"] for event in references if event["ref_action"] == "closes"]
    return [
        PullLink(int(source["number"]), source["html_url"])
        for source in sources
        if source and source.get("pull_request") and source["state"] == "open"
    ]
