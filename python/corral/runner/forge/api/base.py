"""The interface of a forge. It has no call that merges, approves, closes or labels."""

import contextlib
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator, Sequence
from datetime import UTC, datetime
from http import HTTPStatus
from pathlib import Path
from typing import Any, ClassVar, Final
from urllib.parse import quote, urlsplit

import aiohttp

from corral.core.issue_labels import is_same_label
from corral.core.wire.issues import PullLink
from corral.runner.forge.api.client import Client, ForgeError, convert_shape_errors
from corral.runner.forge.api.response_cache import ResponseCache
from corral.runner.forge.facts import (
    TIME_FORMAT,
    Check,
    CheckState,
    Comment,
    DiscussionPart,
    History,
    Identity,
    Issue,
    Labelling,
    Pull,
    Renderer,
    Subject,
)
from corral.runner.forge.routes import ForgeRoute

DELETED_USER: Final = "a deleted user"


class Forge(ABC):
    """The API of one repository, with the same methods for GitHub, GitLab and Gitea.

    Every call can raise `ForgeError`. The object caches who may write the repository, so do not
    keep it for long.
    """

    scopes: ClassVar[str]  # the permissions that a token needs, as an error's hint words them
    issue_scope: ClassVar[str]  # likewise, for reading issues
    pulls_path: ClassVar[str] = "/pulls"
    branches_path: ClassVar[str] = "/branches"
    commit_key: ClassVar[str] = "id"
    has_conditional_requests: ClassVar[bool] = False  # which its rate limit does not count
    update_throttle_s: ClassVar[int] = 0  # comments move `Pull.updated` at most this often

    def __init__(self, http: aiohttp.ClientSession, route: ForgeRoute) -> None:
        self.route = route
        self.client = Client(http, route, self.locate_api(), self.scopes)
        self.caveat = ""  # what `list_checks` could not see
        self.unread: dict[DiscussionPart, ForgeError] = {}  # what `list_comments` could not read
        self._repository: Any = None
        self._branches: dict[str, Any] = {}
        self._own_login: str | None = None
        self._writers: dict[str, bool | None] = {}

    def use_cache(self, directory: str) -> None:
        """Make requests conditional, if there is a directory and the forge does not count those."""
        if directory and self.has_conditional_requests:
            self.client.cache = ResponseCache(Path(directory), self.route)
            self.client.cache.remove_unused()

    async def read_repository(self) -> Any:
        """Return the repository's JSON, which is read once. Raises if the token cannot see it."""
        if self._repository is None:
            self._repository = await self.client.call("GET", "")
        return self._repository

    async def read_base(self) -> str:
        """Return the base for pull requests: the project's if it exists, or the default branch."""
        base = self.route["base"]
        if base and await self.read_branch(base):
            return base
        return str((await self.read_repository())["default_branch"])

    async def read_branch(self, name: str) -> str | None:
        """Return the branch's commit, or None if the repository has no such branch."""
        branch = await self.client.find(f"{self.branches_path}/{quote(name, safe='')}")
        self._branches[name] = branch or {}
        if branch is None:
            await self.client.call("GET", "")  # a hidden repository also gives 404
            return None
        return str(branch["commit"][self.commit_key])

    async def read_branch_settings(self, name: str) -> Any:
        """Return a branch's JSON, or {} if it is missing. An earlier `read_branch` is reused."""
        if name not in self._branches:
            await self.read_branch(name)
        return self._branches[name]

    async def find_pull(self, branch: str) -> Pull | None:
        """Return the branch's open pull request, or else its latest. A fork's never counts."""
        pulls = await self.list_pulls(branch)
        return max(pulls, key=lambda pull: (pull.state == "open", pull.number), default=None)

    async def read_pull(self, number: int) -> Pull | None:
        """Return a pull request with all its fields, or None if there is none of that number."""
        pull = await self.read_pull_state(number)
        return await self.add_scheduled_merge(pull) if pull else None

    async def add_scheduled_merge(self, pull: Pull) -> Pull:
        """Return the pull request with `merges_itself` set, if that needs requests of its own."""
        return pull

    async def add_size(self, pull: Pull) -> Pull:
        """Return the pull request with its size, if that needs a request of its own."""
        return pull

    async def check_access(self) -> None:
        """Raise unless the token can open pull requests and read checks. Changes nothing."""
        base = await self.read_base()
        commit = await self.read_branch(base)
        if commit is None:
            raise ForgeError(f"the forge has no branch {base}", HTTPStatus.NOT_FOUND)
        try:  # a forge checks the token's scope before it misses the fields
            await self.client.call("POST", self.pulls_path, {})
        except ForgeError as error:
            if error.status not in (HTTPStatus.BAD_REQUEST, HTTPStatus.UNPROCESSABLE_ENTITY):
                raise
        await self.list_checks(commit, None)

    async def check_issue_access(self) -> None:
        """Raise if the repository has issues that the token may not read. Changes nothing."""
        await self._read_issues("/issues", **{self.client.size_key: 1})

    async def _read_issues(self, path: str, **query: object) -> Any:
        """Return the JSON at a path for issues, or None if it is missing or issues are turned off.

        If the token lacks the permission, the error names it.
        """
        try:
            return await self.client.find(path, **query)
        except ForgeError as error:
            if error.status in (HTTPStatus.GONE, HTTPStatus.MOVED_PERMANENTLY):
                await self.read_repository()  # unless that has moved, the issue has
                return None
            if error.status != HTTPStatus.FORBIDDEN:
                raise
        repository = await self.read_repository()
        if not repository.get("has_issues", repository.get("issues_enabled", True)):
            return None
        token = f"the token in {self.route['variable']}"
        message = f"{token} may not read issues: it needs {self.issue_scope}"
        raise ForgeError(message, HTTPStatus.FORBIDDEN, hint="the operator can add that")

    @contextlib.contextmanager
    def _reading_part(self, part: DiscussionPart) -> Iterator[None]:
        """Put the block's error into `unread`, and go on after the block."""
        try:
            with convert_shape_errors(self.route):
                yield
        except ForgeError as error:
            self.unread[part] = error

    async def list_labelled_issues(self, label: str) -> list[Issue]:
        """Return the open issues that have this label in any spelling, except confidential ones.

        Only `read_issue` is sure to fill in `is_by_bot`.
        """
        try:
            names = [item["name"] for item in await self.client.read_pages("/labels")]
        except ForgeError as error:
            if error.is_temporary or error.wait_s:
                raise
            names = []  # if the token is at fault, the next request says so
        issues: dict[int, Issue] = {}
        for name in [name for name in names if is_same_label(name, label)] or [label]:
            issues |= {issue.number: issue for issue in await self._list_issues_by_label(name)}
        return list(issues.values())

    async def read_own_login(self) -> str:
        """Return the login of the token's account, or "" if the forge does not say."""
        if self._own_login is None:
            self._own_login = await self._request_own_login()
        return self._own_login

    async def may_write(self, login: str) -> bool | None:
        """Whether this account may write the repository; None if the forge does not say."""
        if login in ("", DELETED_USER) or not login.isprintable():
            return False
        if login not in self._writers:
            self._writers[login] = await self._request_may_write(login)
        return self._writers[login]

    async def knows_writers(self) -> bool:
        """Whether `may_write` can prove that somebody else is a writer."""
        await self.read_repository()  # a token without any access has another fault
        owner = self.route["repository"].partition("/")[0]
        return await self.may_write(owner) is not None

    async def find_renderer(self) -> Renderer:
        """Return what renders the Markdown on the forge's pages. Never raises."""
        return Renderer(self.route["kind"])

    async def add_review_times(self, pull: Pull, comments: Sequence[Comment]) -> Sequence[Comment]:
        """Return the comments with `updated` set, where that needs requests of its own."""
        return comments

    @abstractmethod
    def locate_api(self) -> str:
        """Return the repository's URL in the API."""

    @abstractmethod
    async def read_own_identity(self) -> Identity | None:
        """Return how the token's account signs commits, or None if the forge does not say."""

    @abstractmethod
    async def _request_own_login(self) -> str:
        """Ask the forge for `read_own_login`, which caches the answer."""

    @abstractmethod
    async def _request_may_write(self, login: str) -> bool | None:
        """Ask the forge for `may_write`, which caches the answer."""

    @abstractmethod
    async def list_pulls(self, branch: str) -> list[Pull]:
        """Return the open and ended pull requests from this branch, but none from a fork."""

    @abstractmethod
    async def list_open_pulls(self) -> list[Pull]:
        """Return all open pull requests of the repository, without what only `read_pull` adds."""

    @abstractmethod
    async def read_pull_state(self, number: int) -> Pull | None:
        """Return what `read_pull` does, but without what `add_scheduled_merge` adds."""

    @abstractmethod
    async def create_pull(
        self, branch: str, base: str, title: str, body: str, *, is_draft: bool
    ) -> Pull:
        """Open a pull request from `branch` into `base`, and return it."""

    @abstractmethod
    async def update_pull(self, pull: Pull, title: str, body: str | None, base: str) -> Pull:
        """Change a pull request's title, body and base, and return it.

        A body of None and an empty base are left as they are. A draft stays a draft.
        """

    @abstractmethod
    async def list_checks(self, commit: str, pull: Pull | None) -> list[Check]:
        """Return the checks that the forge counts for the pull request at this commit.

        Required ones that have not reported are among them. If the token cannot see all checks,
        this puts a warning into `self.caveat`.
        """

    @abstractmethod
    async def list_base_checks(self, commit: str, base: str) -> list[Check]:
        """Return the checks that the push of this commit to a base branch has started."""

    async def read_reason(self, job: str) -> str:
        """Return why a job without a log has failed, if that needs a request of its own."""
        return ""

    @abstractmethod
    async def read_log(self, commit: str, job: str) -> str:
        """Return the end of a check's log, or "" if the forge has none. `job` is `Check.job`."""

    @abstractmethod
    async def list_comments(self, pull: Pull) -> list[Comment]:
        """Return the submitted reviews and the comments that the web page shows.

        A part that cannot be read does not hide the others: it is added to `self.unread`.
        """

    @abstractmethod
    async def read_issue(self, number: int) -> Issue | None:
        """Return an issue, or None if it is missing, confidential or really a pull request."""

    @abstractmethod
    async def list_updated(self, since: str) -> list[Subject]:
        """Return the issues and pull requests that have changed since this time of the forge's."""

    @abstractmethod
    async def read_history(self, subject: Issue | Pull) -> History:
        """Return the last edits of the title and the description, as far as the forge has them."""

    @abstractmethod
    async def list_closing_pulls(self, number: int) -> list[PullLink]:
        """Return the open pull requests that the forge links to an issue as closing it."""

    @abstractmethod
    async def _list_issues_by_label(self, label: str) -> list[Issue]:
        """Ask the forge for `list_labelled_issues`, with a name as the forge spells it."""

    @abstractmethod
    async def find_labelling(self, number: int, label: str) -> Labelling | None:
        """Return the latest addition of this label to an issue, or None if none is recorded."""

    @abstractmethod
    async def list_issue_comments(self, issue: Issue) -> list[Comment]:
        """Return the issue's comments that the web page shows."""


async def list_missing_checks(
    pull: Pull | None,
    checks: list[Check],
    find_missing: Callable[[Pull, list[Check]], Awaitable[list[str]]],
) -> list[Check]:
    """Return a check for each required one that has not reported, as `find_missing` names them.

    None is missing while others run or wait, because a job may appear only once those have ended.
    """
    is_unfinished = any(one.state in (CheckState.RUNNING, CheckState.WAITING) for one in checks)
    if pull is None or pull.state != "open" or is_unfinished:
        return []
    names = await find_missing(pull, checks)
    return [Check(name, CheckState.MISSING, "missing") for name in dict.fromkeys(names)]


def format_time(time: str) -> str:
    """Convert an ISO 8601 time to UTC in one fixed format, so that times sort as text."""
    return datetime.fromisoformat(time).astimezone(UTC).strftime(TIME_FORMAT)


def read_time(item: Any, key: str) -> str:
    """Return `format_time` of an object's field, or "" if it is missing."""
    return format_time(item[key]) if item.get(key) else ""


def format_hidden_address(local_part: str, domain_prefix: str, url: str) -> str:
    """Return the address that a forge gives an account in the place of its real one."""
    return f"{local_part}@{domain_prefix}.{urlsplit(url).hostname}"


def is_about_label(event: Any, label: str) -> bool:
    """Whether an issue's event names this label. That of a deleted label names none."""
    return bool(event.get("label")) and is_same_label(event["label"]["name"], label)


def format_place(path: str, line: int | None) -> str:
    """Return where a comment is in the code: `FILE:LINE`, or `FILE` without a line."""
    return f"{path}:{line}" if line else path


def sort_comments(comments: list[Comment]) -> list[Comment]:
    """Return the comments oldest first."""
    return sorted(comments, key=lambda comment: comment.time)


def keep_latest(items: list[Any], *keys: str) -> list[Any]:
    """Return the newest of the items that agree in these keys: a rerun replaces earlier runs."""
    latest = {}
    for item in sorted(items, key=lambda item: item["id"]):
        latest[tuple(item.get(key) for key in keys)] = item
    return list(latest.values())
