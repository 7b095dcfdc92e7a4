"""The interface of a forge. It has no call that merges, approves, closes or comments."""

from abc import ABC, abstractmethod
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Any, ClassVar, Final
from urllib.parse import quote

import aiohttp

from corral.runner.forge.api.client import Client, ForgeError
from corral.runner.forge.facts import Check, Comment, Issue, Pull
from corral.runner.forge.routes import ForgeRoute

DELETED_USER: Final = "a deleted user"


class Forge(ABC):
    """One repository on a forge. Every call can raise `ForgeError`.

    The object remembers who may write for as long as it lives, so do not keep it for long.
    """

    scopes: ClassVar[str]
    issue_scope: ClassVar[str]
    pulls_path: ClassVar[str] = "/pulls"
    branches_path: ClassVar[str] = "/branches"
    commit_key: ClassVar[str] = "id"

    def __init__(self, http: aiohttp.ClientSession, route: ForgeRoute) -> None:
        self.route = route
        self.client = Client(http, route, self.locate_api(), self.scopes)
        self.caveat = ""  # what `list_checks` could not see
        self._repository: Any = None
        self._own_login: str | None = None
        self._writers: dict[str, bool | None] = {}

    async def read_repository(self) -> Any:
        if self._repository is None:
            self._repository = await self.client.call("GET", "")
        return self._repository

    async def read_base(self) -> str:
        """Return the project's base, or the default branch if the server lacks that."""
        base = self.route["base"]
        if base and await self.read_branch(base):
            return base
        return str((await self.read_repository())["default_branch"])

    async def read_branch(self, name: str) -> str | None:
        """Return the branch's commit, or None if the repository has no such branch."""
        branch = await self.client.find(f"{self.branches_path}/{quote(name, safe='')}")
        if branch is None:
            await self.client.call("GET", "")  # a hidden repository also gives 404
            return None
        return str(branch["commit"][self.commit_key])

    async def find_pull(self, branch: str) -> Pull | None:
        """Return the branch's open pull request, or else its latest. A fork's never counts."""
        pulls = await self.list_pulls(branch)
        return max(pulls, key=lambda pull: (pull.state == "open", pull.number), default=None)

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
        """Return None if the path does not exist, or if issues are turned off."""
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

    async def read_own_login(self) -> str:
        """Return the token's account, or nothing if the forge does not say."""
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

    @abstractmethod
    def locate_api(self) -> str:
        """Return the repository's URL in the API."""

    @abstractmethod
    async def _request_own_login(self) -> str: ...

    @abstractmethod
    async def _request_may_write(self, login: str) -> bool | None: ...

    @abstractmethod
    async def list_pulls(self, branch: str) -> list[Pull]: ...

    @abstractmethod
    async def list_open_pulls(self) -> list[Pull]: ...

    @abstractmethod
    async def read_pull(self, number: int) -> Pull | None:
        """Return None if the repository has no such pull request."""

    @abstractmethod
    async def create_pull(
        self, branch: str, base: str, title: str, body: str, *, is_draft: bool
    ) -> Pull: ...

    @abstractmethod
    async def update_pull(self, pull: Pull, title: str, body: str | None, base: str) -> Pull:
        """Keep the body if it is None, and the base if it is empty. A draft stays a draft."""

    @abstractmethod
    async def has_ancestor(self, commit: str, ancestor: str) -> bool | None:
        """Whether `commit` is or contains `ancestor`; None if the forge does not say."""

    @abstractmethod
    async def list_checks(self, commit: str, pull: Pull | None) -> list[Check]: ...

    @abstractmethod
    async def read_log(self, commit: str, job: str) -> str: ...

    @abstractmethod
    async def list_comments(self, pull: Pull) -> list[Comment]:
        """Return the submitted reviews and the comments that the web page shows."""

    @abstractmethod
    async def read_issue(self, number: int) -> Issue | None:
        """Return None if there is none, if it is confidential, or if it is a pull request."""

    @abstractmethod
    async def list_issue_comments(self, issue: Issue) -> list[Comment]: ...


def format_time(time: str) -> str:
    return datetime.fromisoformat(time).astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def format_place(path: str, line: int | None) -> str:
    return f"{path}:{line}" if line else path


def sort_comments(comments: list[Comment]) -> list[Comment]:
    return sorted(comments, key=lambda comment: comment.time)


def keep_latest(items: list[Any], *keys: str) -> list[Any]:
    """Return the newest of the items that agree in these keys: a rerun replaces earlier runs."""
    latest = {}
    for item in sorted(items, key=lambda item: item["id"]):
        latest[tuple(item.get(key) for key in keys)] = item
    return list(latest.values())
