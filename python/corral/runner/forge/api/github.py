"""GitHub and GitHub Enterprise."""

from http import HTTPStatus
from typing import Any, Final
from urllib.parse import quote, urlsplit

import aiohttp

from corral.runner.forge.api import github_checks
from corral.runner.forge.api.base import Forge, format_place, sort_comments
from corral.runner.forge.api.client import PAGES_MAX, RATE_LIMIT_DEFAULT_S, ForgeError
from corral.runner.forge.api.github_formats import (
    parse_comment,
    parse_issue,
    parse_login,
    parse_pull,
    parse_status,
)
from corral.runner.forge.facts import Check, CheckState, Comment, Issue, Pull, Verdict
from corral.runner.forge.routes import ForgeRoute

_VERDICTS: Final = {
    "APPROVED": Verdict.APPROVED,
    "CHANGES_REQUESTED": Verdict.CHANGES_REQUESTED,
    "DISMISSED": Verdict.DISMISSED,
}
_NODE_FIELDS: Final = {
    "comments": "id isMinimized",
    "reviews": "id isMinimized",
    "reviewThreads": "isResolved comments(first: 100) { nodes { id isMinimized } }",
}


def locate_root(url: str) -> str:
    """Return the API of the server with this web address."""
    host = urlsplit(url).hostname or ""
    if host == "github.com" or host.endswith(".ghe.com"):
        return f"https://api.{host}"
    return f"{url}/api/v3"


class GitHub(Forge):
    """A repository on GitHub. GraphQL adds what REST lacks, if the token may use it."""

    scopes = "write access to Contents and Pull requests, and to read Actions and Commit statuses"
    issue_scope = "read access to Issues"
    commit_key = "sha"

    def __init__(self, http: aiohttp.ClientSession, route: ForgeRoute) -> None:
        super().__init__(http, route)
        self._root = locate_root(route["url"])

    def locate_api(self) -> str:
        return f"{locate_root(self.route['url'])}/repos/{quote(self.route['repository'])}"

    async def _request_own_login(self) -> str:
        user = await self.client.read_if_allowed(f"{self._root}/user")
        return parse_login(user) if user else ""

    async def _request_may_write(self, login: str) -> bool | None:
        try:
            access = await self.client.find(f"/collaborators/{quote(login, safe='')}/permission")
        except ForgeError as error:
            if not error.is_refusal:
                raise
            return None
        return access is not None and access["permission"] in ("admin", "write")

    async def list_pulls(self, branch: str) -> list[Pull]:
        owner = self.route["repository"].partition("/")[0]
        items = await self.client.read_pages("/pulls", state="all", head=f"{owner}:{branch}")
        pulls = map(parse_pull, items)
        return [pull for pull in pulls if pull.branch == branch and not pull.is_fork]

    async def list_open_pulls(self) -> list[Pull]:
        return list(map(parse_pull, await self.client.read_pages("/pulls", state="open")))

    async def read_pull(self, number: int) -> Pull | None:
        item = await self.client.find(f"/pulls/{number}")
        if item is None:
            await self.read_repository()  # a hidden repository also gives 404
            return None
        pull = parse_pull(item)
        if pull.state == "merged":
            return pull._replace(ended_by=(item["merged_by"] or {}).get("login", ""))
        if pull.state == "closed":
            issue = await self.client.read_if_allowed(f"/issues/{number}") or {}
            return pull._replace(ended_by=(issue.get("closed_by") or {}).get("login", ""))
        merges_itself = bool(item.get("auto_merge"))
        if not merges_itself and not pull.is_draft and item["mergeable"] is not False:
            queue = await self._query("pullRequest", number, "isInMergeQueue")
            merges_itself = bool(queue.get("isInMergeQueue"))
        return pull._replace(has_conflict=_parse_conflict(item), merges_itself=merges_itself)

    async def create_pull(
        self, branch: str, base: str, title: str, body: str, *, is_draft: bool
    ) -> Pull:
        fields = {"head": branch, "base": base, "title": title, "body": body, "draft": is_draft}
        return parse_pull(await self.client.call("POST", "/pulls", fields))

    async def update_pull(self, pull: Pull, title: str, body: str | None, base: str) -> Pull:
        fields = {"title": title}
        if body is not None:
            fields["body"] = body
        if base and base != pull.base:
            fields["base"] = base
        return parse_pull(await self.client.call("PATCH", f"/pulls/{pull.number}", fields))

    async def has_ancestor(self, commit: str, ancestor: str) -> bool | None:
        if commit == ancestor:
            return True
        # Only the first page has the diff.
        path = f"/compare/{ancestor}...{commit}"
        comparison = await self.client.read_if_allowed(path, per_page=1, page=2)
        if comparison is None:
            return None
        return comparison["status"] in ("ahead", "identical")

    async def list_checks(self, commit: str, pull: Pull | None) -> list[Check]:
        """Workflows count too: one may have jobs still to come, or fail without any."""
        check_runs = await self._list_check_runs(commit)
        try:
            runs = await self.client.read_pages("/actions/runs", "workflow_runs", head_sha=commit)
        except ForgeError as error:
            if error.is_temporary or check_runs is None:
                raise
            runs = []  # a server without Actions
        checks = []
        latest = github_checks.select_runs(runs)
        for run in latest:
            found = await self._list_run(run, check_runs)
            if github_checks.is_superseded(run, latest):
                found = [check._replace(state=CheckState.SUPERSEDED) for check in found]
            checks += found
        suites = {run["check_suite_id"] for run in runs}
        others = [job for job in check_runs or [] if _read_suite(job) not in suites]
        checks += map(github_checks.parse_job, others)
        statuses = await self.client.read_pages(f"/commits/{commit}/status", "statuses")
        return checks + [parse_status(item, item["state"]) for item in statuses]

    async def _list_check_runs(self, commit: str) -> list[Any] | None:
        """Return None for a fine-grained token, which cannot get this permission."""
        if self.caveat:
            return None
        try:
            return await self.client.read_pages(f"/commits/{commit}/check-runs", "check_runs")
        except ForgeError as error:
            if error.status != HTTPStatus.FORBIDDEN:
                raise
        self.caveat = "This token sees Actions and commit statuses, but no checks of other apps."
        return None

    async def _list_run(self, run: Any, check_runs: list[Any] | None) -> list[Check]:
        path = f"/actions/runs/{run['id']}"
        if check_runs is None:
            jobs = await self.client.read_pages(f"{path}/jobs", "jobs")
        else:
            jobs = [job for job in check_runs if _read_suite(job) == run["check_suite_id"]]
        needs_reviewer = False
        if any(item["status"] == "waiting" for item in (run, *jobs)):
            held = await self.client.read_if_allowed(f"{path}/pending_deployments")
            needs_reviewer = held is None or any(item["reviewers"] for item in held)
        return github_checks.parse_run(run, jobs, needs_reviewer=needs_reviewer)

    async def read_log(self, commit: str, job: str) -> str:
        """The steps that clean up follow the error, and would fill the end."""
        log = await self.client.read_log(f"/actions/jobs/{job}/logs")
        before, marker, after = log.rpartition("##[error]")
        return before + marker + after.partition("\n")[0] if marker else log

    async def list_comments(self, pull: Pull) -> list[Comment]:
        plain = await self.client.read_pages(f"/issues/{pull.number}/comments")
        reviews = await self.client.read_pages(f"/pulls/{pull.number}/reviews")
        inline = await self.client.read_pages(f"/pulls/{pull.number}/comments")
        lists = {"comments": plain, "reviews": reviews, "reviewThreads": inline}
        names = [name for name, items in lists.items() if items]
        nodes = await self._read_nodes("pullRequest", pull.number, names)
        hidden = {node["id"] for node in nodes if node.get("isMinimized")}
        resolved = {node["id"]: node.get("isResolved") for node in nodes}
        unsent = {review["id"] for review in reviews if review["state"] == "PENDING"}
        comments = [parse_comment(i, "comment") for i in plain if i["node_id"] not in hidden]
        comments += [
            _parse_review(review, is_hidden=review["node_id"] in hidden)
            for review in reviews
            if review["id"] not in unsent
        ]
        comments += [
            _parse_inline(item, resolved.get(item["node_id"]))
            for item in inline
            if item["node_id"] not in hidden and item["pull_request_review_id"] not in unsent
        ]
        return sort_comments(comments)

    async def read_issue(self, number: int) -> Issue | None:
        item = await self._read_issues(f"/issues/{number}")
        if item is None:
            await self.check_issue_access()  # a missing permission can give 404 too
            return None
        return None if item.get("pull_request") else parse_issue(item)

    async def list_issue_comments(self, issue: Issue) -> list[Comment]:
        items = await self.client.read_pages(f"/issues/{issue.number}/comments")
        nodes = await self._read_nodes("issue", issue.number, ["comments"] if items else [])
        hidden = {node["id"] for node in nodes if node["isMinimized"]}
        return [parse_comment(item, "comment") for item in items if item["node_id"] not in hidden]

    async def _read_nodes(self, kind: str, number: int, names: list[str]) -> list[Any]:
        """Return these lists' comments, as far as GraphQL tells. Threads give `isResolved`."""
        nodes = []
        cursors: dict[str, str | None] = dict.fromkeys(names)
        for _ in range(PAGES_MAX):
            if not cursors:
                break
            fields = " ".join(
                f"{name}(first: 100, after: ${name}) "
                f"{{ pageInfo {{ hasNextPage endCursor }} nodes {{ {_NODE_FIELDS[name]} }} }}"
                for name in cursors
            )
            pages = await self._query(kind, number, fields, **cursors)
            cursors = {}
            for name, page in pages.items():
                if page:
                    nodes += _flatten_threads(page["nodes"])
                    if page["pageInfo"]["hasNextPage"]:
                        cursors[name] = page["pageInfo"]["endCursor"]
        return nodes

    async def _query(self, kind: str, number: int, fields: str, **cursors: str | None) -> Any:
        """Return fields of an issue or pull request, or none if GraphQL refuses."""
        owner, _, name = self.route["repository"].partition("/")
        declared = "".join(f", ${cursor}: String" for cursor in cursors)
        selection = f"{kind}(number: $number) {{ {fields} }}"
        query = (
            f"query($owner: String!, $name: String!, $number: Int!{declared}) {{ "
            f"repository(owner: $owner, name: $name) {{ {selection} }} }}"
        )
        variables = {"owner": owner, "name": name, "number": number, **cursors}
        url = f"{self._root.removesuffix('/v3')}/graphql"
        try:
            response = await self.client.call("POST", url, {"query": query, "variables": variables})
        except ForgeError as error:
            if not error.is_refusal:
                raise
            return {}
        if any(error.get("type") == "RATE_LIMITED" for error in response.get("errors") or []):
            message = "the forge's rate limit for GraphQL is reached"
            raise ForgeError(message, HTTPStatus.TOO_MANY_REQUESTS, wait_s=RATE_LIMIT_DEFAULT_S)
        repository = (response.get("data") or {}).get("repository") or {}
        return repository.get(kind) or {}


def _flatten_threads(nodes: list[Any]) -> list[Any]:
    comments = []
    for node in filter(None, nodes):
        if "isResolved" in node:
            replies = filter(None, node["comments"]["nodes"])
            comments += [reply | {"isResolved": node["isResolved"]} for reply in replies]
        else:
            comments.append(node)
    return comments


def _read_suite(job: Any) -> int | None:
    return (job["check_suite"] or {}).get("id")


def _parse_conflict(item: Any) -> bool | None:
    if item["mergeable"] is None:
        return None
    if item["mergeable"]:
        return False
    if item["mergeable_state"] == "dirty":
        return True
    return None


def _parse_review(item: Any, *, is_hidden: bool) -> Comment:
    """A minimized review loses its text, but its verdict stands."""
    review = parse_comment(item, "review")
    verdict = _VERDICTS.get(item["state"], Verdict.COMMENTED)
    return review._replace(verdict=verdict, text="" if is_hidden else review.text)


def _parse_inline(item: Any, is_resolved: bool | None) -> Comment:
    review = item["pull_request_review_id"]
    return parse_comment(item, "inline")._replace(
        place=format_place(item["path"], item.get("line") or item.get("original_line")),
        review=f"review-{review}" if review else "",
        thread=f"inline-{item.get('in_reply_to_id') or item['id']}",
        is_resolved=is_resolved,
        is_outdated=item.get("line") is None and item.get("subject_type") != "file",
    )
