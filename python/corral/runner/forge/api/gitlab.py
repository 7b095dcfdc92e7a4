"""The `Forge` for GitLab, whose pull requests are called merge requests."""

import re
from dataclasses import replace
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import quote

import aiohttp

from corral.core.wire.issues import PullLink
from corral.runner.forge.api import gitlab_checks, gitlab_notes
from corral.runner.forge.api.base import (
    DELETED_USER,
    Forge,
    format_hidden_address,
    format_time,
    is_about_label,
    keep_latest,
    sort_comments,
)
from corral.runner.forge.api.client import ForgeError, IgnoreRefusal
from corral.runner.forge.api.issue_links import parse_gitlab_closing, query_gitlab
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

DEVELOPER_LEVEL: Final = 30
CHILD_DEPTH_MAX: Final = 2  # GitLab's own limit
_COMPARING: Final = ("unchecked", "checking", "preparing", "cannot_be_merged_recheck")
# Also in code blocks, because versions disagree on where those end. A path is no action.
_QUICK_ACTION: Final = re.compile(r"^([^\S\n]*)(?=/\w+(?![\w/.]))", re.MULTILINE)
_HISTORY_QUERY: Final = (
    "query($path: ID!, $iid: String!) { project(fullPath: $path) { workItems(iid: $iid) { nodes { "
    "createdAt widgets { ... on WorkItemWidgetDescription { lastEditedAt lastEditedBy { username } "
    "} } } } } }"
)
_SIZE_QUERY: Final = (
    "query($path: ID!, $iid: String!) { project(fullPath: $path) { mergeRequest(iid: $iid) { "
    "diffStatsSummary { additions deletions } } } }"
)


class GitLab(Forge):
    """A project on GitLab."""

    scopes = "the scope api and the role Developer"
    issue_scope = "the scope api, or read access to work items"
    pulls_path = "/merge_requests"
    branches_path = "/repository/branches"
    update_throttle_s = 60

    def __init__(self, http: aiohttp.ClientSession, route: ForgeRoute) -> None:
        super().__init__(http, route)
        self._root = f"{route['url']}/api/v4"
        self._bots: dict[str, bool] = {}

    def locate_api(self) -> str:
        return f"{self.route['url']}/api/v4/projects/{quote(self.route['repository'], safe='')}"

    async def read_own_identity(self) -> Identity | None:
        user = await self.client.read_if_allowed(f"{self._root}/user")
        if not user:
            return None
        local_part = f"{user['id']}-{user['username']}"
        hidden = format_hidden_address(local_part, "users.noreply", self.route["url"])
        return Identity(user.get("name") or user["username"], user.get("commit_email") or hidden)

    async def _request_own_login(self) -> str:
        user = await self.client.read_if_allowed(f"{self._root}/user")
        return str(user["username"]) if user else ""

    async def _request_may_write(self, login: str) -> bool | None:
        with IgnoreRefusal():
            return any(
                member["username"].lower() == login.lower()
                and member["access_level"] >= DEVELOPER_LEVEL
                and member["state"] == "active"
                and member.get("membership_state", "active") == "active"
                for member in await self.client.read_pages("/members/all", query=login)
            )
        return None

    async def list_pulls(self, branch: str) -> list[Pull]:
        items = await self.client.read_pages(self.pulls_path, state="all", source_branch=branch)
        pulls = map(_parse_pull, items)
        return [pull for pull in pulls if pull.branch == branch and not pull.is_fork]

    async def list_open_pulls(self) -> list[Pull]:
        return list(map(_parse_pull, await self.client.read_pages(self.pulls_path, state="opened")))

    async def read_pull_state(self, number: int) -> Pull | None:
        item = await self.client.find(f"/merge_requests/{number}")
        if item is None:
            await self.read_repository()  # a hidden project also gives 404
            return None
        pull = replace(_parse_pull(item), is_by_bot=await self._is_by_bot(item))
        if pull.state == "open":
            merges_itself = bool(item.get("merge_when_pipeline_succeeds"))
            return replace(pull, has_conflict=_parse_conflict(item), merges_itself=merges_itself)
        user = item.get("merge_user" if pull.state == "merged" else "closed_by") or {}
        return replace(pull, ended_by=user.get("username", ""))

    async def add_size(self, pull: Pull) -> Pull:
        """Only GraphQL counts the lines. If that fails, the size is unknown."""
        variables = {"path": self.route["repository"], "iid": str(pull.number)}
        query = {"query": _SIZE_QUERY, "variables": variables}
        try:
            response = await self.client.call("POST", f"{self.route['url']}/api/graphql", query)
            size = response["data"]["project"]["mergeRequest"]["diffStatsSummary"]
            return replace(pull, additions=int(size["additions"]), deletions=int(size["deletions"]))
        except ForgeError as error:
            if error.wait_s:
                raise
        except LookupError, TypeError, ValueError:
            pass
        return pull

    async def create_pull(
        self, branch: str, base: str, title: str, body: str, *, is_draft: bool
    ) -> Pull:
        fields = _format_text(title, body, is_draft=is_draft)
        fields |= {"source_branch": branch, "target_branch": base}
        return _parse_pull(await self.client.call("POST", self.pulls_path, fields))

    async def update_pull(self, pull: Pull, title: str, body: str | None, base: str) -> Pull:
        fields = _format_text(title, body, is_draft=pull.is_draft)
        if base and base != pull.base:
            fields["target_branch"] = base
        return _parse_pull(await self.client.call("PUT", f"/merge_requests/{pull.number}", fields))

    async def list_checks(self, commit: str, pull: Pull | None) -> list[Check]:
        """Return the checks of the one pipeline that decides whether the merge request passes."""
        pipeline = await self._find_head_pipeline(commit, pull) if pull else None
        if pipeline is None:
            pipeline = gitlab_checks.select_pipeline(await self._list_pipelines(commit), pull)
        return await self._list_pipeline_checks(pipeline) if pipeline else []

    async def list_base_checks(self, commit: str, base: str) -> list[Check]:
        pipeline = gitlab_checks.select_base_pipeline(await self._list_pipelines(commit), base)
        return await self._list_pipeline_checks(pipeline) if pipeline else []

    async def _find_head_pipeline(self, commit: str, pull: Pull) -> Any:
        """Return the pipeline on the merge request's page, or None unless it is this commit's.

        A fork's pipeline belongs to another project, and is left out.
        """
        details = await self.client.call("GET", f"/merge_requests/{pull.number}")
        head = details.get("head_pipeline")
        if not head or head["project_id"] != details["target_project_id"]:
            return None
        if head["sha"] == commit:
            return head
        # A pipeline for merged results runs on a merge of the commit into the base.
        prefix = f"refs/merge-requests/{pull.number}"
        if head["ref"] in (f"{prefix}/merge", f"{prefix}/train"):
            merge = await self.client.call("GET", f"/repository/commits/{head['sha']}")
            if commit in merge["parent_ids"]:
                return head
        return None

    async def _list_pipelines(self, commit: str) -> list[Any]:
        """Return the commit's pipelines, or none if CI is off."""
        try:
            return await self.client.read_pages("/pipelines", sha=commit)
        except ForgeError as error:
            if error.is_temporary or (await self.read_repository()).get("jobs_enabled", True):
                raise
            return []

    async def _add_failure_reasons(self, path: str, statuses: list[Any]) -> list[Any]:
        """Return a pipeline's statuses with the failed jobs' reasons, which statuses lack."""
        if all(status["status"] != "failed" or status["allow_failure"] for status in statuses):
            return statuses
        failed = []
        with IgnoreRefusal():
            failed = await self.client.read_pages(f"{path}/jobs", scope="failed")
        jobs = {job["id"]: job for job in failed}
        return [status | jobs.get(status["id"], {}) for status in statuses]

    async def _list_pipeline_checks(self, pipeline: Any, depth: int = 0) -> list[Check]:
        """Return the checks of a pipeline: itself, its jobs, and those of its child pipelines.

        At the top, the jobs come from the commit's statuses, which have external checks too. Those
        lack the jobs of child pipelines, so these are requested separately.
        """
        path = f"/pipelines/{pipeline['id']}"
        if depth:
            jobs = await self.client.read_pages(f"{path}/jobs")
        else:
            statuses = f"/repository/commits/{pipeline['sha']}/statuses"
            jobs = await self.client.read_pages(statuses, pipeline_id=pipeline["id"])
            # Older versions ignore that filter, and list the jobs of all of the commit's pipelines.
            jobs = [job for job in jobs if job.get("pipeline_id", pipeline["id"]) == pipeline["id"]]
            jobs = await self._add_failure_reasons(path, jobs)
        triggers = keep_latest(await self.client.read_pages(f"{path}/bridges"), "name")
        names = {trigger["name"] for trigger in triggers}
        jobs = [job for job in keep_latest(jobs, "name") if job["name"] not in names]
        checks = [gitlab_checks.parse_job(job, has_log=True) for job in jobs]
        for trigger in triggers:
            child = trigger.get("downstream_pipeline")
            found = []
            is_in_same_project = bool(child) and child["project_id"] == pipeline["project_id"]
            if is_in_same_project and depth < CHILD_DEPTH_MAX:
                found = await self._list_pipeline_checks(child, depth + 1)
            checks += gitlab_checks.parse_trigger(trigger, found)
        if pipeline["status"] == "failed" and not checks and "yaml_errors" not in pipeline:
            pipeline = await self.client.call("GET", path)  # a list leaves out why
        return gitlab_checks.parse_pipeline(pipeline, checks)

    async def read_log(self, commit: str, job: str) -> str:
        try:
            return await self.client.read_log(f"/jobs/{job}/trace")
        except ForgeError as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
            return ""  # an external check

    async def list_comments(self, pull: Pull) -> list[Comment]:
        """Return the merge request's notes, and its approvals and requests for changes as reviews.

        Only the verdicts that still stand are listed, because GitLab keeps no withdrawn ones.
        """
        path = f"/merge_requests/{pull.number}"
        discussions = []
        comments = []
        with self._reading_part(DiscussionPart.THREADS):
            items = await self.client.read_pages(f"{path}/discussions")
            notes = sort_comments(gitlab_notes.parse_discussions(items, pull.head))
            comments = gitlab_notes.group_reviews(notes)
            discussions = items
        verdicts = []
        with self._reading_part(DiscussionPart.REVIEWS):
            approvals = await self.client.find(f"{path}/approvals") or {}
            verdicts += [(one, ReviewVerdict.APPROVED) for one in approvals.get("approved_by", [])]
        with self._reading_part(DiscussionPart.REVIEWS):
            reviewers = await self.client.read_if_allowed(f"{path}/reviewers", per_page=100) or []
            objectors = gitlab_notes.list_objectors(reviewers, discussions)
            verdicts += [(item, ReviewVerdict.CHANGES_REQUESTED) for item in objectors]
        for item, verdict in verdicts:
            time = item.get("approved_at") or item.get("created_at") or pull.updated
            comments.append(gitlab_notes.parse_verdict(item["user"], verdict, time, discussions))
        users = _list_authors(discussions) + [item["user"] for item, _ in verdicts]
        return await self._mark_bots(comments, users)

    async def read_issue(self, number: int) -> Issue | None:
        item = await self._read_issues(f"/issues/{number}")
        if item is None:
            await self.read_repository()  # a hidden project also gives 404
            return None
        if item["confidential"]:
            return None
        return _parse_issue(item)._replace(is_by_bot=await self._is_by_bot(item))

    async def read_history(self, subject: Issue | Pull) -> History:
        """Return an issue's last edits. Only writers and its author can edit a merge request.

        A description's system note can be missing, so it serves only if GraphQL does not.
        """
        if isinstance(subject, Pull):
            return History()
        history = await self._query_history(subject.number)
        with IgnoreRefusal():
            discussions = await self.client.read_pages(f"/issues/{subject.number}/discussions")
            texts = ["title"] if history.created else ["title", "description"]
            noted = [gitlab_notes.find_last_edit(discussions, text) for text in texts]
            return history._replace(edits=[*history.edits, *filter(None, noted)])
        return History(history.edits)

    async def _query_history(self, number: int) -> History:
        """Return the last edit of an issue's description, or nothing if GraphQL refuses."""
        response = await query_gitlab(self, _HISTORY_QUERY, number)
        project = (response.get("data") or {}).get("project") or {}
        for item in filter(None, (project.get("workItems") or {}).get("nodes") or ()):
            for widget in item["widgets"] or ():
                if "lastEditedAt" in widget and not response.get("errors"):
                    return History(_list_edits(widget), format_time(item["createdAt"]))
        return History()

    async def list_closing_pulls(self, number: int) -> list[PullLink]:
        with IgnoreRefusal():
            return parse_gitlab_closing(await self.client.read_pages(f"/issues/{number}/closed_by"))
        return []

    async def list_updated(self, since: str) -> list[Subject]:
        issues = await self.client.read_pages("/issues", updated_after=since)
        pulls = await self.client.read_pages(self.pulls_path, updated_after=since)
        subjects = [Subject(one.number, False, one.state) for one in map(_parse_issue, issues)]
        return subjects + [Subject(one.number, True, one.state) for one in map(_parse_pull, pulls)]

    async def _list_issues_by_label(self, label: str) -> list[Issue]:
        items = await self.client.read_pages("/issues", state="opened", labels=label)
        issues = [_parse_issue(item) for item in items if not item["confidential"]]
        return [issue for issue in issues if issue.has_label(label)]

    async def find_labelling(self, number: int, label: str) -> Labelling | None:
        events = await self.client.read_pages(f"/issues/{number}/resource_label_events")
        additions = [one for one in events if one["action"] == "add" and is_about_label(one, label)]
        if not additions:
            return None
        event = max(additions, key=lambda event: event["id"])
        item = {"author": event["user"]}
        time = format_time(event["created_at"])
        return Labelling(str(event["id"]), time, _parse_author(item), await self._is_by_bot(item))

    async def list_issue_comments(self, issue: Issue) -> list[Comment]:
        discussions = await self.client.read_pages(f"/issues/{issue.number}/discussions")
        comments = gitlab_notes.parse_discussions(discussions)
        return await self._mark_bots(comments, _list_authors(discussions))

    async def _mark_bots(self, comments: list[Comment], users: list[Any]) -> list[Comment]:
        """Return the comments in order of time, with `is_bot` set. `users` are their authors."""
        bots = {user["username"] for user in users if await self._is_bot(user)}
        return sort_comments([c._replace(is_bot=c.author in bots) for c in comments])

    async def _is_by_bot(self, item: Any) -> bool:
        """Whether a bot wrote this merge request or issue, which is given as the API's JSON."""
        return bool(item["author"]) and await self._is_bot(item["author"])

    async def _is_bot(self, user: Any) -> bool:
        """Whether a user is a bot, by the name of an access token's account or by its profile."""
        login = user["username"]
        if re.match(r"(project|group)_\d+_bot", login):
            return True
        if login not in self._bots:
            profile = await self.client.read_if_allowed(f"{self._root}/users/{user['id']}")
            self._bots[login] = bool(profile and profile.get("bot"))
        return self._bots[login]


def _list_edits(widget: Any) -> list[Edit]:
    """Return the last edit in a work item's description widget, if there is one."""
    if not widget["lastEditedAt"]:
        return []
    editor = _parse_author({"author": widget["lastEditedBy"]})
    return [Edit(format_time(widget["lastEditedAt"]), editor)]


def _list_authors(discussions: list[Any]) -> list[Any]:
    """Return the JSON of the author of each ordinary comment in the discussions."""
    notes = (note for discussion in discussions for note in discussion["notes"])
    return [note["author"] for note in notes if gitlab_notes.is_shown(note)]


def _format_text(title: str, body: str | None, *, is_draft: bool) -> dict[str, str]:
    """Return the API's fields for a title and description.

    Quick actions such as `/merge` are escaped, because GitLab would run them.
    """
    if is_draft:
        title = "Draft: " + title.removeprefix("Draft: ")
    if body is None:
        return {"title": title}
    # GitLab drops carriage returns before it looks for actions.
    return {"title": title, "description": _QUICK_ACTION.sub(r"\1\\", body.replace("\r", ""))}


def _parse_author(item: Any) -> str:
    """Return the author's login from the API's JSON, or a placeholder for a deleted account."""
    return str(item["author"]["username"]) if item["author"] else DELETED_USER


def _parse_issue(item: Any) -> Issue:
    return Issue(
        number=int(item["iid"]),
        url=item["web_url"],
        state="closed" if item["state"] == "closed" else "open",
        title=item["title"],
        body=item["description"] or "",
        author=_parse_author(item),
        labels=tuple(map(str, item.get("labels") or ())),
        assignees=tuple(str(user["username"]) for user in item.get("assignees") or ()),
        updated=format_time(item["updated_at"]) if item.get("updated_at") else "",
    )


def _parse_pull(item: Any) -> Pull:
    return Pull(
        number=int(item["iid"]),
        url=item["web_url"],
        state=item["state"] if item["state"] in ("closed", "merged") else "open",
        head=item["sha"] or "",
        base=item["target_branch"],
        is_draft=bool(item.get("draft")),
        branch=item["source_branch"],
        title=item["title"],
        body=item["description"] or "",
        author=_parse_author(item),
        is_fork=item["source_project_id"] != item["target_project_id"],
        updated=format_time(item["updated_at"]),
        merged=format_time(item["merged_at"]) if item.get("merged_at") else "",
    )


def _parse_conflict(item: Any) -> bool | None:
    """Whether a merge request conflicts with its base; None while GitLab is still comparing.

    `has_conflicts` alone is also true for a branch that is missing or has no commits.
    """
    detailed = item.get("detailed_merge_status")
    if item.get("merge_status") in _COMPARING or detailed in _COMPARING:
        return None
    if detailed == "commits_status":
        return False
    return detailed == "conflict" or bool(item.get("has_conflicts"))
