"""The `Forge` for Gitea and Forgejo."""

import re
from collections.abc import Sequence
from dataclasses import replace
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import quote

import aiohttp

from corral.core.wire.issues import PullLink
from corral.runner.forge.api import gitea_conflicts, gitea_rules, github_formats
from corral.runner.forge.api.base import (
    Forge,
    format_hidden_address,
    format_place,
    format_time,
    keep_latest,
    list_missing_checks,
    sort_comments,
)
from corral.runner.forge.api.client import PAGES_MAX, ForgeError
from corral.runner.forge.api.github_formats import parse_comment, parse_login
from corral.runner.forge.api.issue_links import parse_gitea_closing
from corral.runner.forge.facts import (
    Check,
    CheckState,
    Comment,
    DiscussionPart,
    Edit,
    History,
    Identity,
    Issue,
    Labelling,
    Pull,
    Renderer,
    ReviewVerdict,
    Subject,
)
from corral.runner.forge.routes import ForgeRoute

JOB_SEARCH_MAX: Final = 20
READERS_ASSIGNABLE_SINCE: Final = 29  # Gitea's major version
SCRIPTS_SHOWN_SINCE: Final = (1, 25)
_WRITING: Final = ("write", "admin", "owner")
_VERDICTS: Final = {
    "APPROVED": ReviewVerdict.APPROVED,
    "REQUEST_CHANGES": ReviewVerdict.CHANGES_REQUESTED,
}
_GITEA_VERSION: Final = re.compile(r"v?([1-9]\d{0,3})\.(\d{1,4})\.(\d{1,4})")
# Some builds, such as nixpkgs', lack the suffix. Gitea's own numbers skip from 1 to 28.
_FORGEJO_VERSION: Final = re.compile(r"[+~-]gitea-1\.\d|^v?(?:[2-9]|1\d|2[0-7])\.\d+\.\d")
_JOB_PAGE: Final = re.compile(r"(/actions/runs/\d+)/jobs/(\d+)$")
_TRIGGER_SUFFIX: Final = re.compile(r" \(\w+\)$")
_PULL_SUFFIX: Final = re.compile(r" \(pull_request\w*\)$")
_CANCELLED: Final = re.compile(r"Has been cancell?ed|Cancell?ed")


class Gitea(Forge):
    """A repository on Gitea or Forgejo."""

    scopes = "the scopes write:repository and read:issue"
    issue_scope = "the scope read:issue"

    def __init__(self, http: aiohttp.ClientSession, route: ForgeRoute) -> None:
        super().__init__(http, route)
        self._assignees: list[Any] | None = None
        self._version: str | None = None
        self._conflicts: dict[tuple[str, str, str], bool | None] = {}

    def locate_api(self) -> str:
        return f"{self.route['url']}/api/v1/repos/{quote(self.route['repository'])}"

    async def check_access(self) -> None:
        await super().check_access()
        await self.client.find("/issues/comments", limit=1, page=1)

    async def read_own_identity(self) -> Identity | None:
        user = await self._find_own_user()
        if user is None:
            return None
        email = user.get("email")
        settings = await self.client.read_if_allowed(f"{self.route['url']}/api/v1/user/settings")
        if not email or (settings and settings.get("hide_email")):
            email = format_hidden_address(user["login"].lower(), "noreply", self.route["url"])
        return Identity(user.get("full_name") or user["login"], email)

    async def _request_own_login(self) -> str:
        user = await self._find_own_user()
        return parse_login(user) if user else ""

    async def _find_own_user(self) -> Any:
        """Ask for the token's account, or find it among the assignees if `/user` is forbidden.

        `/user` needs another scope. In a list of users, only one's own entry has private fields
        such as `active`.
        """
        if user := await self.client.read_if_allowed(f"{self.route['url']}/api/v1/user"):
            return user
        own = [user for user in await self._list_assignees() if user.get("active")]
        return own[0] if len(own) == 1 else None

    async def _request_may_write(self, login: str) -> bool | None:
        """Ask whether an account may write, or infer it from the repository's assignees.

        Only an administrator may ask about somebody else. Every writer can be assigned.
        """
        assignees = {user["login"].lower() for user in await self._list_assignees()}
        is_unlisted = bool(assignees) and login.lower() not in assignees
        if is_unlisted and await self._has_classic_assignees():
            return False
        path = f"/collaborators/{quote(login, safe='')}/permission"
        if access := await self.client.read_if_allowed(path):
            return access["permission"] in _WRITING
        if is_unlisted:
            return False
        return True if await self._are_assignees_writers() else None

    async def knows_writers(self) -> bool:
        repository = await self.read_repository()
        if (repository.get("permissions") or {}).get("admin"):
            return True
        return await self._are_assignees_writers()

    async def _are_assignees_writers(self) -> bool:
        """Whether every assignee is proved to write, because all of the repository's teams may."""
        if not (await self._list_assignees() and await self._has_classic_assignees()):
            return False
        try:
            teams = await self.client.call("GET", "/teams")
        except ForgeError as error:
            if not error.is_refusal:
                raise
            return error.status == HTTPStatus.METHOD_NOT_ALLOWED  # a person's repository has none
        return all(map(_may_team_write, teams))

    async def _has_classic_assignees(self) -> bool:
        """Whether the assignees are known to be exactly the writers and the teams' members.

        That holds for Forgejo. Gitea 29 adds read-only collaborators, and hides some teams.
        """
        release = await self.read_release()
        if _FORGEJO_VERSION.search(self._version or ""):
            return True
        return bool(release) and release[0] < READERS_ASSIGNABLE_SINCE

    async def read_release(self) -> tuple[int, ...]:
        """Return the numbers of Gitea's version, or none for Forgejo or an unknown version."""
        if self._version is None:
            about = await self.client.read_if_allowed(f"{self.route['url']}/api/v1/version")
            self._version = str(about.get("version")) if isinstance(about, dict) else ""
        version = _GITEA_VERSION.match(self._version)
        if version is None or _FORGEJO_VERSION.search(self._version):
            return ()
        return tuple(map(int, version.groups()))

    async def find_renderer(self) -> Renderer:
        try:
            release = await self.read_release()
        except ForgeError:
            release = ()
        return Renderer.GITEA if release >= SCRIPTS_SHOWN_SINCE else Renderer.FORGEJO

    async def _list_assignees(self) -> list[Any]:
        """Return the users who can be assigned in the repository, which are requested once."""
        if self._assignees is None:
            self._assignees = await self.client.read_if_allowed("/assignees") or []
        return self._assignees

    async def list_pulls(self, branch: str) -> list[Pull]:
        """Return the branch's pull requests, from a direct look-up and if necessary from lists.

        Gitea cannot filter a list by branch, and the look-up finds only the branch's first one. Of
        the ended ones, only the recently updated are searched.
        """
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
        """Return an ended pull request with `head` set to the last commit that it really had.

        The head that Gitea reports follows the branch even after a merge, but `refs/pull/N/head`
        does not.
        """
        refs = await self.client.find(f"/git/refs/pull/{pull.number}/head")
        if not refs:
            return pull
        ref = refs[0] if isinstance(refs, list) else refs
        return replace(pull, head=ref["object"]["sha"])

    async def read_pull_state(self, number: int) -> Pull | None:
        item = await self.client.find(f"/pulls/{number}")
        if item is None:
            await self.read_repository()  # a hidden repository also gives 404
            return None
        pull = _parse_pull(item)
        if pull.state == "merged":
            merger = (item["merged_by"] or {}).get("login", "")
            return await self._restore_head(replace(pull, ended_by=merger))
        if pull.state == "closed":
            event = await self._find_last_event(number, "close")
            closer = (event.get("user") or {}).get("login", "")
            return await self._restore_head(replace(pull, ended_by=closer))
        return replace(pull, has_conflict=await self._find_conflict(item))

    async def add_scheduled_merge(self, pull: Pull) -> Pull:
        if pull.state != "open":
            return pull
        scheduled = "pull_scheduled_merge"
        event = await self._find_last_event(pull.number, scheduled, "pull_cancel_scheduled_merge")
        return replace(pull, merges_itself=event.get("type") == scheduled)

    async def _find_conflict(self, item: Any) -> bool | None:
        """Whether an open pull request conflicts with its base; None if that is not proved."""
        if item["mergeable"]:
            return False
        commits = (item["head"]["sha"], item["base"]["sha"], item["merge_base"])
        if commits not in self._conflicts:
            self._conflicts[commits] = await gitea_conflicts.find_conflict(self.client, *commits)
        if self._conflicts[commits] is False and not item.get("draft"):
            return None  # Gitea still compares, or knows better
        return self._conflicts[commits]

    async def _find_last_event(self, number: int, *types: str) -> Any:
        """Return the newest event of these types in a pull request's timeline, or {}."""
        events = await self._list_events(number, *types)
        return max(events, key=lambda event: event["id"], default={})

    async def _list_events(self, number: int, *types: str) -> list[Any]:
        """Return the events of these types in the timeline of a pull request or issue.

        The timeline has no total, so pages are read until one adds nothing. Page 0 is all of it, or
        the first page in some versions.
        """
        events: dict[int, Any] = {}
        for page in (0, *range(2, PAGES_MAX)):
            items = await self.client.read_if_allowed(f"/issues/{number}/timeline", page=page)
            added = {item["id"]: item for item in items or [] if item["id"] not in events}
            if not added:
                break
            events |= added
        return [event for event in events.values() if event["type"] in types]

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

    async def list_checks(self, commit: str, pull: Pull | None) -> list[Check]:
        items = await self.client.read_pages(f"/commits/{commit}/statuses", sort="highestindex")
        checks = [_parse_status(item) for item in keep_latest(items, "context")]
        is_fork = pull is not None and pull.is_fork
        checks = [_correct_job_state(check, checks, is_fork=is_fork) for check in checks]
        return checks + await list_missing_checks(pull, checks, self._find_missing)

    async def _find_missing(self, pull: Pull, checks: list[Check]) -> list[str]:
        """Return the patterns of the base's protection that match none of the checks."""
        branch = await self.read_branch_settings(pull.base)
        return gitea_rules.find_missing(branch, [check.name for check in checks])

    async def list_base_checks(self, commit: str, base: str) -> list[Check]:
        checks = await self.list_checks(commit, None)
        return [check for check in checks if not _PULL_SUFFIX.search(check.name)]

    async def read_log(self, commit: str, job: str) -> str:
        """Return the end of a job's log, or "" if the job is not found.

        `job` is the URL of its web page, which is all that a status has, so the commit's runs are
        searched for it. Gitea has these calls since 1.25, and Forgejo since 16.
        """
        page = _JOB_PAGE.search(job)
        if page is None:
            return ""
        try:
            job_id = await self._find_job_id(commit, page[1], int(page[2]))
        except ForgeError as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
            return ""  # an older version
        return await self.client.read_log(f"/actions/jobs/{job_id}/logs") if job_id else ""

    async def _find_job_id(self, commit: str, run_page: str, number: int) -> int | None:
        """Return the API's id of the job whose web page is `RUN_PAGE/jobs/NUMBER`, or None.

        Gitea's jobs name their pages. Forgejo's are a bare list, and `number` is a position in it.
        """
        try:
            runs = await self.client.read_pages("/actions/runs", "workflow_runs", head_sha=commit)
            run_ids = [run["id"] for run in runs if run["html_url"].endswith(run_page)]
        except ForgeError as error:
            if error.status != HTTPStatus.FORBIDDEN:
                raise
            run_ids = [await self._find_run_id(run_page)]
        for run_id in run_ids:
            path = f"/actions/runs/{run_id}/jobs"
            jobs = await self.client.read_pages(path, "jobs", may_be_bare=True)
            for position, item in enumerate(jobs):
                url = item.get("html_url") or f"{run_page}/jobs/{position}"
                if url.partition("/attempt/")[0].endswith(f"{run_page}/jobs/{number}"):
                    return int(item["id"])
        return None

    async def _find_run_id(self, run_page: str) -> int:
        """Find the API's id of the workflow run with this web page, without listing the runs.

        Gitea 1.25 lists runs only for the owner, and nothing else has a run's id. A collaborator
        may list tasks and read jobs, which the server numbers almost in step. So the jobs near the
        run's first task are tried.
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
        comments = []
        with self._reading_part(DiscussionPart.COMMENTS):
            comments += await self._list_plain_comments(pull.number)
        with self._reading_part(DiscussionPart.REVIEWS):
            comments += await self._list_reviews(pull.number)
        return sort_comments(comments)

    async def _list_reviews(self, number: int) -> list[Comment]:
        """Return the submitted reviews, and their comments on the code."""
        comments = []
        path = f"/pulls/{number}/reviews"
        for item in await self.client.read_pages(path):
            if item["state"] in ("PENDING", "REQUEST_REVIEW"):
                continue
            verdict = _VERDICTS.get(item["state"], ReviewVerdict.COMMENTED)
            if item["dismissed"]:
                verdict = ReviewVerdict.DISMISSED
            review = parse_comment(item, "review")._replace(verdict=verdict, updated="")
            comments.append(review)
            if item["comments_count"]:
                with self._reading_part(DiscussionPart.THREADS):
                    inline = await self.client.call("GET", f"{path}/{item['id']}/comments")
                    comments += [_parse_inline(comment, review.id) for comment in inline]
        # Only a thread's first comment says that it is resolved.
        resolved = {comment.thread for comment in comments if comment.is_resolved}
        return [c._replace(is_resolved=c.thread in resolved) for c in comments]

    async def add_review_times(self, pull: Pull, comments: Sequence[Comment]) -> Sequence[Comment]:
        """Take each review's times from its event in the timeline, or else call them unknown.

        A review's own times miss its edits, and can be those of its draft.
        """
        events = {}
        if any(comment.verdict for comment in comments):
            with self._reading_part(DiscussionPart.REVIEWS):
                for event in await self.list_review_events(pull.number):
                    times = (format_time(event["created_at"]), format_time(event["updated_at"]))
                    events[f"review-{event['review_id']}"] = times
        dated = []
        for comment in comments:
            submitted, edited = events.get(comment.review or comment.id, ("", ""))
            if comment.verdict:
                dated.append(comment._replace(updated=edited))
            elif comment.review and not (submitted and comment.updated):
                dated.append(comment._replace(updated=""))
            else:
                dated.append(comment._replace(updated=max(comment.updated, submitted)))
        return dated

    async def list_review_events(self, number: int) -> list[Any]:
        """Return the timeline's event of each review, which is also the comment with its text."""
        return await self._list_events(number, "review")

    async def read_history(self, subject: Issue | Pull) -> History:
        """Return the title's last edit. A description's edit leaves no event."""
        event = await self._find_last_event(subject.number, "change_title")
        if not event:
            return History()
        return History([Edit(format_time(event["created_at"]), parse_login(event["user"]))])

    async def read_issue(self, number: int) -> Issue | None:
        item = await self._read_issues(f"/issues/{number}")
        if item is None:
            await self.read_repository()  # a hidden repository also gives 404
            return None
        return None if item.get("pull_request") else github_formats.parse_issue(item)

    async def list_closing_pulls(self, number: int) -> list[PullLink]:
        return parse_gitea_closing(await self._list_events(number, "pull_ref", "comment_ref"))

    async def list_updated(self, since: str) -> list[Subject]:
        items = await self.client.read_pages("/issues", state="all", since=since)
        return list(map(github_formats.parse_subject, items))

    async def _list_issues_by_label(self, label: str) -> list[Issue]:
        items = await self.client.read_pages("/issues", state="open", type="issues", labels=label)
        return github_formats.parse_labelled_issues(items, label)

    async def find_labelling(self, number: int, label: str) -> Labelling | None:
        events = await self._list_events(number, "label")
        additions = [event for event in events if event["body"] == "1"]
        return github_formats.find_labelling(additions, label, "user")

    async def list_issue_comments(self, issue: Issue) -> list[Comment]:
        return await self._list_plain_comments(issue.number)

    async def _list_plain_comments(self, number: int) -> list[Comment]:
        items = await self.client.call("GET", f"/issues/{number}/comments")
        return [parse_comment(item, "comment") for item in items]


def _mark_draft(title: str) -> str:
    """Return the title with the prefix that makes a pull request a draft on Gitea."""
    return "WIP: " + title.removeprefix("WIP: ")


def _may_team_write(team: Any) -> bool:
    """Whether a team, given as the API's JSON, may push to the repository."""
    units = team.get("units_map") or {}
    return team["permission"] in ("admin", "owner") or units.get("repo.code") in _WRITING


def _parse_pull(item: Any) -> Pull:
    """Convert Gitea's JSON to a `Pull`.

    The branch comes from `label`, because `ref` stops naming it once it is deleted.
    """
    return replace(github_formats.parse_pull(item), branch=item["head"]["label"])


def _parse_status(item: Any) -> Check:
    """Convert a commit status to a check.

    Only its fixed description tells that a job of Actions was cancelled, skipped or is blocked.
    """
    check = github_formats.parse_status(item, item["status"])
    check = check._replace(base_name=_PULL_SUFFIX.sub(" (push)", check.name))
    if not _JOB_PAGE.search(item["target_url"] or ""):
        return check
    check = check._replace(job=item["target_url"], reason="")
    if check.state == CheckState.FAILED and _CANCELLED.match(check.detail):
        return check._replace(state=CheckState.CANCELLED, status="cancelled")
    if check.detail.startswith("Has been skipped"):
        return check._replace(state=CheckState.SKIPPED, status="skipped")
    if check.state == CheckState.RUNNING and check.detail.startswith("Blocked"):
        return check._replace(status="blocked")
    return check


def _correct_job_state(check: Check, checks: list[Check], *, is_fork: bool) -> Check:
    """Return the check with a state that takes the commit's other jobs into account.

    A fork's run whose jobs are all blocked waits for a person. A cancelled job is superseded if the
    same job runs or has a result for another event, which ends its name.
    """
    if check.status == "blocked" and is_fork:  # other runs only wait for their turn
        run = check.job.rpartition("/")[0]
        siblings = [other for other in checks if other.job.rpartition("/")[0] == run]
        if all(other.status == "blocked" for other in siblings):  # the run needs approval
            return check._replace(state=CheckState.WAITING)
    if check.state == CheckState.CANCELLED:
        name = _TRIGGER_SUFFIX.sub("", check.name)
        twins = [other for other in checks if _TRIGGER_SUFFIX.sub("", other.name) == name]
        if any(twin.state not in (CheckState.CANCELLED, CheckState.SKIPPED) for twin in twins):
            return check._replace(state=CheckState.SUPERSEDED)
    return check


def _parse_inline(item: Any, review: str) -> Comment:
    """Convert a review's comment on the code to a `Comment`.

    A thread is one review's comments on one line. Gitea does not say which are outdated.
    """
    place = format_place(item["path"], item["position"] or item["original_position"])
    side = "new" if item["position"] else "old"
    thread = f"{review}:{side}:{place}"
    return parse_comment(item, "inline")._replace(
        place=place, review=review, thread=thread, is_resolved=bool(item["resolver"])
    )
