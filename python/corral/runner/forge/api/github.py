"""The `Forge` for GitHub and GitHub Enterprise."""

from dataclasses import replace
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import quote, urlsplit

import aiohttp

from corral.core.wire.issues import PullLink
from corral.runner.forge.api.base import (
    Forge,
    format_hidden_address,
    format_place,
    format_time,
    read_time,
    sort_comments,
)
from corral.runner.forge.api.client import (
    PAGES_MAX,
    RATE_LIMIT_DEFAULT_S,
    ForgeError,
    IgnoreRefusal,
    build_limit_error,
)
from corral.runner.forge.api.github_check_reader import CheckReader
from corral.runner.forge.api.github_formats import (
    find_labelling,
    parse_comment,
    parse_issue,
    parse_labelled_issues,
    parse_login,
    parse_pull,
    parse_subject,
)
from corral.runner.forge.api.issue_links import GITHUB_CLOSING_FIELDS, parse_github_closing
from corral.runner.forge.facts import (
    Check,
    Comment,
    DiscussionPart,
    Edit,
    History,
    Identity,
    Issue,
    Labelling,
    Pull,
    ReviewVerdict,
    Subject,
)
from corral.runner.forge.routes import ForgeRoute

_VERDICTS: Final = {
    "APPROVED": ReviewVerdict.APPROVED,
    "CHANGES_REQUESTED": ReviewVerdict.CHANGES_REQUESTED,
    "DISMISSED": ReviewVerdict.DISMISSED,
}
_GRAPHQL_REFUSALS: Final = ("FORBIDDEN", "INSUFFICIENT_SCOPES", "NOT_FOUND")
_EDIT_FIELDS: Final = "lastEditedAt editor { login }"
_COMMENT_FIELDS: Final = f"id isMinimized {_EDIT_FIELDS}"
_NODE_FIELDS: Final = {
    "comments": _COMMENT_FIELDS,
    "reviews": _COMMENT_FIELDS,
    "reviewThreads": f"isResolved comments(first: 100) {{ nodes {{ {_COMMENT_FIELDS} }} }}",
}
_HISTORY_FIELDS: Final = (
    f"createdAt {_EDIT_FIELDS} timelineItems(itemTypes: [RENAMED_TITLE_EVENT], last: 1) "
    "{ nodes { ... on RenamedTitleEvent { createdAt actor { login } } } }"
)


def locate_root(url: str) -> str:
    """Return the root URL of the REST API, for the GitHub server with this web address."""
    host = urlsplit(url).hostname or ""
    if host == "github.com" or host.endswith(".ghe.com"):
        return f"https://api.{host}"
    return f"{url}/api/v3"


class GitHub(Forge):
    """A repository on GitHub. GraphQL adds what REST lacks, if the token may use it."""

    scopes = "write access to Contents and Pull requests, and to read Actions and Commit statuses"
    issue_scope = "read access to Issues"
    commit_key = "sha"
    has_conditional_requests = True

    def __init__(self, http: aiohttp.ClientSession, route: ForgeRoute) -> None:
        super().__init__(http, route)
        self._root = locate_root(route["url"])
        self._checks = CheckReader(self)

    def locate_api(self) -> str:
        return f"{locate_root(self.route['url'])}/repos/{quote(self.route['repository'])}"

    async def read_own_identity(self) -> Identity | None:
        user = await self.client.read_if_allowed(f"{self._root}/user")
        if not user:
            return None
        local_part = f"{user['id']}+{user['login']}"
        email = format_hidden_address(local_part, "users.noreply", self.route["url"])
        return Identity(user.get("name") or user["login"], email)

    async def _request_own_login(self) -> str:
        user = await self.client.read_if_allowed(f"{self._root}/user")
        return parse_login(user) if user else ""

    async def _request_may_write(self, login: str) -> bool | None:
        with IgnoreRefusal():
            access = await self.client.find(f"/collaborators/{quote(login, safe='')}/permission")
            return access is not None and access["permission"] in ("admin", "write")
        return None

    async def list_pulls(self, branch: str) -> list[Pull]:
        owner = self.route["repository"].partition("/")[0]
        items = await self.client.read_pages("/pulls", state="all", head=f"{owner}:{branch}")
        pulls = map(parse_pull, items)
        return [pull for pull in pulls if pull.branch == branch and not pull.is_fork]

    async def list_open_pulls(self) -> list[Pull]:
        return list(map(parse_pull, await self.client.read_pages("/pulls", state="open")))

    async def read_pull_state(self, number: int) -> Pull | None:
        item = await self.client.find(f"/pulls/{number}")
        if item is None:
            await self.read_repository()  # a hidden repository also gives 404
            return None
        pull = parse_pull(item)
        if pull.state == "merged":
            return replace(pull, ended_by=(item["merged_by"] or {}).get("login", ""))
        if pull.state == "closed":
            issue = await self.client.read_if_allowed(f"/issues/{number}") or {}
            return replace(pull, ended_by=(issue.get("closed_by") or {}).get("login", ""))
        merges_itself = bool(item.get("auto_merge"))
        return replace(pull, has_conflict=_parse_conflict(item), merges_itself=merges_itself)

    async def add_scheduled_merge(self, pull: Pull) -> Pull:
        may_be_queued = pull.state == "open" and not (pull.is_draft or pull.has_conflict)
        if pull.merges_itself or not may_be_queued:
            return pull
        queue = await self._query_graphql("pullRequest", pull.number, "isInMergeQueue")
        return replace(pull, merges_itself=bool(queue.get("isInMergeQueue")))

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

    async def list_checks(self, commit: str, pull: Pull | None) -> list[Check]:
        return await self._checks.list_checks(commit, pull)

    async def list_base_checks(self, commit: str, base: str) -> list[Check]:
        return await self._checks.list_checks(commit, None, base)

    async def read_reason(self, job: str) -> str:
        return await self._checks.read_reason(job)

    async def read_log(self, commit: str, job: str) -> str:
        """Return the end of a job's log, up to its last error.

        The steps that clean up come after the error, and would otherwise fill the excerpt.
        """
        log = await self.client.read_log(f"/actions/jobs/{job}/logs")
        before, marker, after = log.rpartition("##[error]")
        return before + marker + after.partition("\n")[0] if marker else log

    async def list_comments(self, pull: Pull) -> list[Comment]:
        path = f"/pulls/{pull.number}"
        plain = await self._list_part(DiscussionPart.COMMENTS, f"/issues/{pull.number}/comments")
        reviews = await self._list_part(DiscussionPart.REVIEWS, f"{path}/reviews")
        inline = await self._list_part(DiscussionPart.THREADS, f"{path}/comments")
        lists = {"comments": plain, "reviews": reviews, "reviewThreads": inline}
        names = [name for name, items in lists.items() if items]
        nodes = await self._read_nodes("pullRequest", pull.number, names)
        unsent = {review["id"] for review in reviews if review["state"] == "PENDING"}
        submitted = {review["id"]: read_time(review, "submitted_at") for review in reviews}
        comments = _parse_plain_comments(plain, nodes)
        for review in reviews:
            if review["id"] not in unsent:
                comments.append(_parse_review(review, nodes.get(review["node_id"], {})))
        for item in inline:
            node = nodes.get(item["node_id"], {})
            review_id = item["pull_request_review_id"]
            if not node.get("isMinimized") and review_id not in unsent:
                comments.append(_parse_inline(item, node, submitted.get(review_id, "")))
        return sort_comments(comments)

    async def _list_part(self, part: DiscussionPart, path: str) -> list[Any]:
        """Return the JSON of one part's comments, or none if they cannot be read."""
        items = []
        with self._reading_part(part):
            items += [item for item in await self.client.read_pages(path) if item["node_id"]]
        return items

    async def read_issue(self, number: int) -> Issue | None:
        item = await self._read_issues(f"/issues/{number}")
        if item is None:
            await self.check_issue_access()  # a missing permission can give 404 too
            return None
        return None if item.get("pull_request") else parse_issue(item)

    async def read_history(self, subject: Issue | Pull) -> History:
        kind = "pullRequest" if isinstance(subject, Pull) else "issue"
        fields = await self._query_graphql(kind, subject.number, _HISTORY_FIELDS)
        if not fields.get("timelineItems"):
            return History()
        edits = [
            Edit(format_time(rename["createdAt"]), parse_login(rename["actor"]))
            for rename in fields["timelineItems"]["nodes"]
        ]
        if edit := _parse_edit(fields):
            edits.append(edit)
        return History(edits, format_time(fields["createdAt"]))

    async def list_closing_pulls(self, number: int) -> list[PullLink]:
        fields = await self._query_graphql("issue", number, GITHUB_CLOSING_FIELDS)
        return parse_github_closing(fields)

    async def list_updated(self, since: str) -> list[Subject]:
        items = await self.client.read_pages("/issues", state="all", since=since)
        return list(map(parse_subject, items))

    async def _list_issues_by_label(self, label: str) -> list[Issue]:
        items = await self.client.read_pages("/issues", state="open", labels=label)
        return parse_labelled_issues(items, label)

    async def find_labelling(self, number: int, label: str) -> Labelling | None:
        events = await self.client.read_pages(f"/issues/{number}/events")
        additions = [event for event in events if event["event"] == "labeled"]
        return find_labelling(additions, label, "actor")

    async def list_issue_comments(self, issue: Issue) -> list[Comment]:
        items = await self.client.read_pages(f"/issues/{issue.number}/comments")
        nodes = await self._read_nodes("issue", issue.number, ["comments"] if items else [])
        return _parse_plain_comments(items, nodes)

    async def _read_nodes(self, kind: str, number: int, names: list[str]) -> dict[str, Any]:
        """Return what only GraphQL says about comments, by their node ids.

        That is `isMinimized`, the last edit, and a thread's `isResolved`. `kind` is `issue` or
        `pullRequest`, and `names` are the keys of `_NODE_FIELDS` to read. The result is empty if
        the token may not use GraphQL.
        """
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
            pages = await self._query_graphql(kind, number, fields, **cursors)
            cursors = {}
            for name, page in pages.items():
                if page:
                    nodes += _flatten_threads(page["nodes"])
                    if page["pageInfo"]["hasNextPage"]:
                        cursors[name] = page["pageInfo"]["endCursor"]
        return {node["id"]: node for node in nodes}

    async def _query_graphql(
        self, kind: str, number: int, fields: str, **cursors: str | None
    ) -> Any:
        """Return these GraphQL fields of an issue or pull request, or {} if the forge refuses."""
        owner, _, name = self.route["repository"].partition("/")
        declared = "".join(f", ${cursor}: String" for cursor in cursors)
        selection = f"{kind}(number: $number) {{ {fields} }}"
        query = (
            f"query($owner: String!, $name: String!, $number: Int!{declared}) {{ "
            f"repository(owner: $owner, name: $name) {{ {selection} }} }}"
        )
        variables = {"owner": owner, "name": name, "number": number, **cursors}
        url = f"{self._root.removesuffix('/v3')}/graphql"
        response = {}
        with IgnoreRefusal():
            response = await self.client.call("POST", url, {"query": query, "variables": variables})
        self._check_graphql_errors(response.get("errors") or [])
        repository = (response.get("data") or {}).get("repository") or {}
        return repository.get(kind) or {}

    def _check_graphql_errors(self, errors: list[Any]) -> None:
        """Raise for GraphQL's errors, which come with HTTP 200, unless each is a lasting refusal.

        Going on without the answer would print hidden comments, and count resolved threads as open.
        """
        if any(map(_is_rate_limit, errors)):
            limit = self.client.limits.get("graphql")
            reset_s = limit.reset_s if limit and not limit.remaining else 0
            raise build_limit_error(max(reset_s, self.client.wait_s) or RATE_LIMIT_DEFAULT_S)
        if not all(map(_is_refusal, errors)):
            raise ForgeError("the forge's GraphQL API has failed", HTTPStatus.BAD_GATEWAY)


def _is_rate_limit(error: Any) -> bool:
    """Whether a GraphQL error is a rate limit. GitHub has several types for that."""
    is_named = str(error.get("type")).startswith("RATE_LIMIT")
    return is_named or "rate limit" in str(error.get("message")).lower()


def _is_refusal(error: Any) -> bool:
    """Whether a GraphQL error says that the token may not read a field, or the server lacks it."""
    is_unknown_field = (error.get("extensions") or {}).get("code") == "undefinedField"
    return is_unknown_field or error.get("type") in _GRAPHQL_REFUSALS


def _flatten_threads(nodes: list[Any]) -> list[Any]:
    """Replace each thread among the nodes with its comments, which get its `isResolved`."""
    comments = []
    for node in filter(None, nodes):
        if "isResolved" in node:
            replies = filter(None, node["comments"]["nodes"])
            comments += [reply | {"isResolved": node["isResolved"]} for reply in replies]
        else:
            comments.append(node)
    return comments


def _parse_conflict(item: Any) -> bool | None:
    """Whether a pull request conflicts with its base; None while GitHub has not said so."""
    if item["mergeable"] is None:
        return None
    if item["mergeable"]:
        return False
    if item["mergeable_state"] == "dirty":
        return True
    return None


def _parse_edit(node: Any) -> Edit | None:
    """Return the last edit of a GraphQL object's text, or None if it names none."""
    time = read_time(node, "lastEditedAt")
    return Edit(time, parse_login(node.get("editor"))) if time else None


def _parse_plain_comments(items: list[Any], nodes: dict[str, Any]) -> list[Comment]:
    """Convert the comments that are not minimized. `nodes` are from `_read_nodes`."""
    comments = []
    for item in items:
        node = nodes.get(item["node_id"], {})
        if not node.get("isMinimized"):
            comments.append(parse_comment(item, "comment")._replace(edit=_parse_edit(node)))
    return comments


def _parse_review(item: Any, node: Any) -> Comment:
    """Convert a review to a `Comment`. A minimized one loses its text, but keeps its verdict.

    Only its GraphQL `node` says whether it was edited.
    """
    review = parse_comment(item, "review")
    edit = _parse_edit(node)
    if "lastEditedAt" in node:
        review = review._replace(updated=edit.time if edit else review.time)
    return review._replace(
        verdict=_VERDICTS.get(item["state"], ReviewVerdict.COMMENTED),
        text="" if node.get("isMinimized") else review.text,
        edit=edit,
    )


def _parse_inline(item: Any, node: Any, submitted: str) -> Comment:
    """Convert a comment on the code. Nobody else saw it before its review was `submitted`."""
    review = item["pull_request_review_id"]
    comment = parse_comment(item, "inline")
    if review and not submitted:
        comment = comment._replace(updated="")
    elif comment.updated:
        comment = comment._replace(updated=max(comment.updated, submitted))
    return comment._replace(
        edit=_parse_edit(node),
        place=format_place(item["path"], item.get("line") or item.get("original_line")),
        review=f"review-{review}" if review else "",
        thread=f"inline-{item.get('in_reply_to_id') or item['id']}",
        is_resolved=node.get("isResolved"),
        is_outdated=item.get("line") is None and item.get("subject_type") != "file",
    )
