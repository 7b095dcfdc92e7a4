"""Gitea and Forgejo."""

import re
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import quote

import aiohttp

from corral.runner.forge.api import gitea_conflicts, github_formats
from corral.runner.forge.api.base import Forge, format_place, keep_latest, sort_comments
from corral.runner.forge.api.client import PAGES_MAX, ForgeError
from corral.runner.forge.api.github_formats import parse_comment, parse_login
from corral.runner.forge.facts import Check, CheckState, Comment, Issue, Pull, Verdict
from corral.runner.forge.routes import ForgeRoute

JOB_SEARCH_MAX: Final = 20
_WRITING: Final = ("write", "admin", "owner")
_VERDICTS: Final = {"APPROVED": Verdict.APPROVED, "REQUEST_CHANGES": Verdict.CHANGES_REQUESTED}
_JOB_PAGE: Final = re.compile(r"(/actions/runs/\d+)/jobs/\d+$")
_EVENT: Final = re.compile(r" \(\w+\)$")
_CANCELLED: Final = re.compile(r"Has been cancell?ed|Cancell?ed")


class Gitea(Forge):
    """A repository on Gitea or Forgejo."""

    scopes = "the scopes write:repository and read:issue"
    issue_scope = "the scope read:issue"

    def __init__(self, http: aiohttp.ClientSession, route: ForgeRoute) -> None:
        super().__init__(http, route)
        self._assignees: list[Any] | None = None
        self._conflicts: dict[tuple[str, str, str], bool | None] = {}

    def locate_api(self) -> str:
        return f"{self.route['url']}/api/v1/repos/{quote(self.route['repository'])}"

    async def check_access(self) -> None:
        await super().check_access()
        await self.client.find("/issues/comments", limit=1, page=1)

    async def _request_own_login(self) -> str:
        """`/user` needs another scope. A list of users has private fields only for oneself."""
        if user := await self.client.read_if_allowed(f"{self.route['url']}/api/v1/user"):
            return parse_login(user)
        own = [user for user in await self._list_assignees() if user.get("active")]
        return parse_login(own[0]) if len(own) == 1 else ""

    async def _request_may_write(self, login: str) -> bool | None:
        """Only an administrator may ask directly.

        The assignees are the writers, and the members of the repository's teams.
        """
        assignees = {user["login"].lower() for user in await self._list_assignees()}
        if assignees and login.lower() not in assignees:
            return False
        path = f"/collaborators/{quote(login, safe='')}/permission"
        if access := await self.client.read_if_allowed(path):
            return access["permission"] in _WRITING
        if not assignees:
            return None
        try:
            teams = await self.client.call("GET", "/teams")
        except ForgeError as error:
            if not error.is_refusal:
                raise
            is_personal = error.status == HTTPStatus.METHOD_NOT_ALLOWED
            return True if is_personal else None
        return True if all(map(_may_team_write, teams)) else None

    async def _list_assignees(self) -> list[Any]:
        if self._assignees is None:
            self._assignees = await self.client.read_if_allowed("/assignees") or []
        return self._assignees

    async def list_pulls(self, branch: str) -> list[Pull]:
        """No list can be filtered by branch, and the direct look-up finds only the first."""
        base = quote(await self.read_base(), safe="")
        first = await self.client.find(f"/pulls/{base}/{quote(branch)}")
        items = [first] if first else []
        if not first or first["state"] != "open":
            items += await self.client.read_pages("/pulls", state="open")
            items += await self.client.call("GET", "/pulls", state="closed", sort="recentupdate")
        pulls = map(_parse_pull, items)
        return [pull for pull in pulls if pull.branch == branch and not pull.is_fork]

    async def list_open_pulls(self) -> list[Pull]:
        return list(map(_parse_pull, await self.client.read_pages("/pulls", state="open")))

    async def find_pull(self, branch: str) -> Pull | None:
        pull = await super().find_pull(branch)
        if pull is None or pull.state == "open":
            return pull
        return await self._restore_head(pull)

    async def _restore_head(self, pull: Pull) -> Pull:
        """The reported head follows the branch even after a merge. The ref does not."""
        refs = await self.client.find(f"/git/refs/pull/{pull.number}/head")
        if not refs:
            return pull
        ref = refs[0] if isinstance(refs, list) else refs
        return pull._replace(head=ref["object"]["sha"])

    async def read_pull(self, number: int) -> Pull | None:
        item = await self.client.find(f"/pulls/{number}")
        if item is None:
            await self.read_repository()  # a hidden repository also gives 404
            return None
        pull = _parse_pull(item)
        if pull.state == "merged":
            merger = (item["merged_by"] or {}).get("login", "")
            return await self._restore_head(pull._replace(ended_by=merger))
        if pull.state == "closed":
            event = await self._find_last_event(number, "close")
            closer = (event.get("user") or {}).get("login", "")
            return await self._restore_head(pull._replace(ended_by=closer))
        scheduled = "pull_scheduled_merge"
        event = await self._find_last_event(number, scheduled, "pull_cancel_scheduled_merge")
        has_conflict = await self._find_conflict(item)
        return pull._replace(
            has_conflict=has_conflict, merges_itself=event.get("type") == scheduled
        )

    async def _find_conflict(self, item: Any) -> bool | None:
        if item["mergeable"]:
            return False
        commits = (item["head"]["sha"], item["base"]["sha"], item["merge_base"])
        if commits not in self._conflicts:
            self._conflicts[commits] = await gitea_conflicts.find_conflict(self.client, *commits)
        if self._conflicts[commits] is False and not item.get("draft"):
            return None  # Gitea still compares, or knows better
        return self._conflicts[commits]

    async def _find_last_event(self, number: int, *types: str) -> Any:
        """The timeline has no total. Page 0 is all of it, or the first page in some versions."""
        events: dict[int, Any] = {}
        for page in (0, *range(2, PAGES_MAX)):
            items = await self.client.read_if_allowed(f"/issues/{number}/timeline", page=page)
            added = {item["id"]: item for item in items or [] if item["id"] not in events}
            if not added:
                break
            events |= added
        matching = [event for event in events.values() if event["type"] in types]
        return max(matching, key=lambda event: event["id"], default={})

    async def create_pull(
        self, branch: str, base: str, title: str, body: str, *, is_draft: bool
    ) -> Pull:
        if is_draft:
            title = _mark_draft(title)
        fields = {"head": branch, "base": base, "title": title, "body": body}
        return _parse_pull(await self.client.call("POST", "/pulls", fields))

    async def update_pull(self, pull: Pull, title: str, body: str | None, base: str) -> Pull:
        fields = {"title": _mark_draft(title) if pull.is_draft else title}
        if body is not None:
            fields["body"] = body
        if base and base != pull.base:
            fields["base"] = base
        return _parse_pull(await self.client.call("PATCH", f"/pulls/{pull.number}", fields))

    async def has_ancestor(self, commit: str, ancestor: str) -> bool | None:
        if commit == ancestor:
            return True
        lost = await gitea_conflicts.list_commits(self.client, commit, ancestor, with_files=False)
        return None if lost is None else not lost

    async def list_checks(self, commit: str, pull: Pull | None) -> list[Check]:
        items = await self.client.read_pages(f"/commits/{commit}/statuses", sort="highestindex")
        checks = [_parse_status(item) for item in keep_latest(items, "context")]
        is_fork = pull is not None and pull.is_fork
        return [_relate_job(check, checks, is_fork=is_fork) for check in checks]

    async def read_log(self, commit: str, job: str) -> str:
        """A status names its job only by its page. Gitea has these calls since 1.25."""
        page = _JOB_PAGE.search(job)
        if page is None:
            return ""
        try:
            runs = await self.client.read_pages("/actions/runs", "workflow_runs", head_sha=commit)
            run_ids = [run["id"] for run in runs]
        except ForgeError as error:
            if error.status != HTTPStatus.FORBIDDEN:
                raise
            run_ids = [await self._find_run_id(page[1])]
        for run_id in run_ids:
            for item in await self.client.read_pages(f"/actions/runs/{run_id}/jobs", "jobs"):
                if item["html_url"].endswith(page[0]):
                    return await self.client.read_log(f"/actions/jobs/{item['id']}/logs")
        return ""

    async def _find_run_id(self, run_page: str) -> int:
        """Gitea 1.25 lists runs only for the owner, and nothing else has a run's id.

        A collaborator may list tasks and read jobs, which the server numbers almost in step.
        """
        listed = await self.client.call("GET", "/actions/tasks", limit=50, page=1)
        tasks = [task["id"] for task in listed["workflow_runs"] if task["url"].endswith(run_page)]
        number = int(run_page.rpartition("/")[2])
        run = await self.client.read_if_allowed(f"/actions/runs/{number}")
        if run and run["html_url"].endswith(run_page):
            return number
        if tasks:
            for offset in sorted(range(-JOB_SEARCH_MAX, JOB_SEARCH_MAX + 1), key=abs):
                job_id = min(tasks) + offset
                if job_id < 1:
                    continue
                item = await self.client.read_if_allowed(f"/actions/jobs/{job_id}")
                if item and f"{run_page}/" in item["html_url"]:
                    return int(item["run_id"])
        message = "this version of Gitea lists workflow runs only for the repository's owner"
        raise ForgeError(message, HTTPStatus.FORBIDDEN, hint="Gitea 1.26 lists them for others")

    async def list_comments(self, pull: Pull) -> list[Comment]:
        comments = await self._list_plain_comments(pull.number)
        path = f"/pulls/{pull.number}/reviews"
        for item in await self.client.read_pages(path):
            if item["state"] in ("PENDING", "REQUEST_REVIEW"):
                continue
            verdict = _VERDICTS.get(item["state"], Verdict.COMMENTED)
            if item["dismissed"]:
                verdict = Verdict.DISMISSED
            review = parse_comment(item, "review")._replace(verdict=verdict)
            comments.append(review)
            if item["comments_count"]:
                inline = await self.client.call("GET", f"{path}/{item['id']}/comments")
                comments += [_parse_inline(comment, review.id) for comment in inline]
        # Only a thread's first comment says that it is resolved.
        resolved = {comment.thread for comment in comments if comment.is_resolved}
        return sort_comments([c._replace(is_resolved=c.thread in resolved) for c in comments])

    async def read_issue(self, number: int) -> Issue | None:
        item = await self._read_issues(f"/issues/{number}")
        if item is None:
            await self.read_repository()  # a hidden repository also gives 404
            return None
        return None if item.get("pull_request") else github_formats.parse_issue(item)

    async def list_issue_comments(self, issue: Issue) -> list[Comment]:
        return await self._list_plain_comments(issue.number)

    async def _list_plain_comments(self, number: int) -> list[Comment]:
        items = await self.client.call("GET", f"/issues/{number}/comments")
        return [parse_comment(item, "comment") for item in items]


def _mark_draft(title: str) -> str:
    return "WIP: " + title.removeprefix("WIP: ")


def _may_team_write(team: Any) -> bool:
    units = team.get("units_map") or {}
    return team["permission"] in ("admin", "owner") or units.get("repo.code") in _WRITING


def _parse_pull(item: Any) -> Pull:
    """`ref` stops naming the branch when that is deleted."""
    return github_formats.parse_pull(item)._replace(branch=item["head"]["label"])


def _parse_status(item: Any) -> Check:
    """For a job of Actions, only Gitea's fixed descriptions tell some states apart."""
    check = github_formats.parse_status(item, item["status"])
    if not _JOB_PAGE.search(item["target_url"] or ""):
        return check
    check = check._replace(job=item["target_url"])
    if check.state == CheckState.FAILED and _CANCELLED.match(check.detail):
        return check._replace(state=CheckState.CANCELLED, status="cancelled")
    if check.detail.startswith("Has been skipped"):
        return check._replace(state=CheckState.SKIPPED, status="skipped")
    if check.state == CheckState.RUNNING and check.detail.startswith("Blocked"):
        return check._replace(status="blocked")
    return check


def _relate_job(check: Check, checks: list[Check], *, is_fork: bool) -> Check:
    """Correct a job's state by the commit's other jobs. A job's name ends with its event."""
    if check.status == "blocked" and is_fork:  # other runs only wait for their turn
        run = check.job.rpartition("/")[0]
        siblings = [other for other in checks if other.job.rpartition("/")[0] == run]
        if all(other.status == "blocked" for other in siblings):  # the run needs approval
            return check._replace(state=CheckState.WAITING)
    if check.state == CheckState.CANCELLED:
        name = _EVENT.sub("", check.name)
        twins = [other for other in checks if _EVENT.sub("", other.name) == name]
        if any(twin.state not in (CheckState.CANCELLED, CheckState.SKIPPED) for twin in twins):
            return check._replace(state=CheckState.SUPERSEDED)
    return check


def _parse_inline(item: Any, review: str) -> Comment:
    """A thread is one review's comments on one line. Gitea does not say which are outdated."""
    place = format_place(item["path"], item["position"] or item["original_position"])
    side = "new" if item["position"] else "old"
    thread = f"{review}:{side}:{place}"
    return parse_comment(item, "inline")._replace(
        place=place, review=review, thread=thread, is_resolved=bool(item["resolver"])
    )
