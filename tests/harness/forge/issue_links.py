"""Blockers, assignees and closing pull requests on the forges' mocks, and on a real Gitea."""

import re
import secrets
from collections import defaultdict
from dataclasses import dataclass
from urllib.parse import unquote

from tests.harness.forge.mock_server import NOT_FOUND, Request, Response

ISSUE_PATH = re.compile(
    r"/api/v\d/(?:repos|projects)/(.+)/issues/(\d+)/(dependencies/blocked_by|links|closed_by)"
)


@dataclass
class Foreign:
    """An issue of another repository."""

    repository: str
    number: int
    is_readable: bool
    state: str = "open"


class MockLinks:
    """A mock's links. An issue is its number, or a `Foreign`."""

    def __init__(self, mock):
        self._mock = mock
        self.is_offered = True  # by the server's version and plan
        self.assignees = defaultdict(list)
        self._blockers = defaultdict(list)  # by repository and number
        self._foreign = []

    def assign(self, number, *logins):
        self.assignees[number] += logins

    def add_foreign(self, *, is_readable=True):
        self._foreign.append(Foreign("acme/api", len(self._foreign) + 1, is_readable))
        return self._foreign[-1]

    def block(self, issue, by):
        self._blockers[self._locate(issue)].append(by)

    def close(self, issue):
        self._find(issue).state = "closed"

    def turn_off(self):
        self.is_offered = False

    def _locate(self, issue):
        return getattr(issue, "repository", self._mock.repository), self._find(issue).number

    def _find(self, issue):
        return issue if isinstance(issue, Foreign) else self._mock.issues[issue]

    def count_open(self, number):
        blockers = self._blockers[self._locate(number)] if self.is_offered else ()
        return sum(self._find(one).state == "open" for one in blockers)

    def list_closing(self, number):
        keyword = re.compile(
            rf"\b(?:close[sd]?|fix(?:e[sd])?|resolve[sd]?) #{number}\b", re.IGNORECASE
        )
        return [pull for pull in self._mock.pulls if keyword.search(pull.body)]

    def serve(self, request: Request) -> Response | None:
        match = ISSUE_PATH.fullmatch(unquote(request.path))
        if match is None:
            return None
        mock, number = self._mock, int(match[2])
        if match[3] == "closed_by":
            return mock._paginate(request, self.list_closing(number), format_item=mock._format_pull)
        blockers = self._blockers[match[1], number] if self.is_offered else ()
        items = [self._format(one) for one in blockers if getattr(one, "is_readable", True)]
        if mock.kind == "gitlab":  # it has no pages, and lists the other kinds of links too
            related = self._format(next(iter(mock.issues))) | {"link_type": "relates_to"}
            return Response(200, [*items, related, related | {"link_type": "blocks"}])
        return mock._paginate(request, items) if self.is_offered else NOT_FOUND

    def _format(self, issue):
        repository, number = self._locate(issue)
        state = self._find(issue).state
        if self._mock.kind == "github":
            url = f"{self._mock.url}/api/v3/repos/{repository}"
            return {"number": number, "state": state, "repository_url": url}
        return {
            "iid": number,
            "state": state.replace("open", "opened"),
            "references": {"full": f"{repository}#{number}"},
            "link_type": "is_blocked_by",
        }


class GiteaLinks:
    """The controls of `MockLinks`, for a `GiteaRepository`."""

    def __init__(self, forge):
        self._forge = forge

    def assign(self, number, *logins):
        for login in logins:
            self._forge.set_role(login, "write")
        self._forge.call("PATCH", f"/issues/{number}", {"assignees": logins})

    def add_foreign(self, *, is_readable=True):
        server = self._forge.server
        name = server.create_repository(secrets.token_hex(4))
        if is_readable:
            path = f"/repos/{name}/collaborators/{self._forge.login}"
            server.call("PUT", path, {"permission": "read"})
        number = server.call("POST", f"/repos/{name}/issues", {"title": "Other"})["number"]
        return Foreign(name, number, is_readable)

    def block(self, issue, by):
        repository, number = self._locate(by)
        owner, _, name = repository.partition("/")
        self._call("POST", issue, "/dependencies", {"owner": owner, "repo": name, "index": number})

    def close(self, issue):
        self._call("PATCH", issue, "", {"state": "closed"})

    def turn_off(self):
        tracker = {"enable_issue_dependencies": False}
        self._forge.call("PATCH", "", {"has_issues": True, "internal_tracker": tracker})

    def _locate(self, issue):
        if isinstance(issue, Foreign):
            return issue.repository, issue.number
        return self._forge.repository, issue

    def _call(self, method, issue, path, body):
        repository, number = self._locate(issue)
        self._forge.server.call(method, f"/repos/{repository}/issues/{number}{path}", body)
