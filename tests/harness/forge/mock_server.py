"""The server, the git repository and the controls that the forges' mocks share."""

import base64
import contextlib
import hashlib
import itertools
import json
import os
import re
import ssl
import subprocess
import threading
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple, Self
from urllib.parse import parse_qsl, unquote

from corral.core.clock import wall_ms
from tests.harness.forge.mock_comments import serve_comments
from tests.harness.forge.rate_limiter import RateLimiter

GIT_ENV = {
    "PATH": os.environ["PATH"],
    "GIT_CONFIG_NOSYSTEM": "1",
    "GIT_AUTHOR_NAME": "Ada",
    "GIT_AUTHOR_EMAIL": "ada@example.org",
    "GIT_COMMITTER_NAME": "Ada",
    "GIT_COMMITTER_EMAIL": "ada@example.org",
}
LOGIN = "corral"
START = datetime(2026, 1, 1, tzinfo=UTC)
# A run has the first state that one of its jobs has.
STATES = ("pending", "waiting", "queued", "failure", "cancelled", "success", "skipped")


class Request(NamedTuple):
    method: str
    path: str
    query: dict[str, str]
    headers: Any
    body: bytes
    raw_query: str = ""


@dataclass
class Response:
    """A body that is not bytes is sent as JSON. Status 0 cuts the connection."""

    status: int
    body: Any = b""
    headers: dict[str, str] = field(default_factory=dict)


class Edit(NamedTuple):
    time: str
    author: str


@dataclass
class Note:
    """A comment, or a review if it has a verdict. A test may change its flags."""

    id: int
    time: str
    author: str
    text: str
    verdict: str = ""
    path: str = ""
    review: Note | None = None
    is_resolved: bool = False
    is_outdated: bool = False
    is_hidden: bool = False  # minimized on GitHub, internal on GitLab
    edit: Edit | None = None  # the last one

    @property
    def updated(self) -> str:
        return self.edit.time if self.edit else self.time


@dataclass
class LabelChange:
    id: int
    label: str
    author: str
    time: str
    is_added: bool


@dataclass
class MockIssue:
    number: int
    title: str
    body: str
    author: str
    state: str = "open"
    is_confidential: bool = False  # only on GitLab
    updated: str = ""
    comments: list[Note] = field(default_factory=list)
    label_changes: list[LabelChange] = field(default_factory=list)
    created: str = "2026-01-01T00:00:00Z"
    edits: dict[str, Edit] = field(default_factory=dict)  # the last of `title` and of `body`

    @property
    def labels(self) -> list[str]:
        latest = {change.label: change.is_added for change in self.label_changes}
        return [label for label, is_added in latest.items() if is_added]


@dataclass
class MockPull:
    number: int
    branch: str
    base: str
    title: str
    body: str
    is_draft: bool = False
    state: str = "open"
    last_head: str = ""  # once it has ended
    is_fork: bool = False
    comments: list[Note] = field(default_factory=list)
    author: str = LOGIN
    updated: str = "2026-01-01T00:00:00Z"
    seen_head: str = ""
    ended_by: str = ""
    merges_itself: bool = False
    is_queued: bool = False  # in GitHub's merge queue
    created: str = "2026-01-01T00:00:00Z"
    edits: dict[str, Edit] = field(default_factory=dict)  # as an issue's


class Job(NamedTuple):
    id: int
    commit: str
    name: str
    state: str
    log: str
    run: str = ""
    reason: str = ""  # GitHub's annotation, or GitLab's `failure_reason`
    has_started: bool = True


NOT_FOUND = Response(404, {"message": "Not Found"})


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):  # the client was killed
            super().handle()

    def serve(self) -> None:
        path, _, query = self.path.partition("?")
        try:
            body = self.read_body()
        except ValueError:  # the request was cut
            self.close_connection = True
            return
        request = Request(self.command, path, dict(parse_qsl(query)), self.headers, body, query)
        forge = self.server.forge
        forge.requests.append(request)
        response = forge.intercept(request) or forge.respond_within_limit(request)
        if not response.status:
            self.close_connection = True
            return
        body = response.body
        self.send_response(response.status)
        if not isinstance(body, bytes):
            body = json.dumps(body).encode()
            self.send_header("Content-Type", "application/json")
        for name, value in {**response.headers, "Content-Length": str(len(body))}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = serve  # noqa: N815

    def read_body(self) -> bytes:
        if self.headers.get("Transfer-Encoding") != "chunked":
            return self.rfile.read(int(self.headers.get("Content-Length", 0)))
        chunks = []
        while size := int(self.rfile.readline(), 16):
            chunks.append(self.rfile.read(size))
            self.rfile.readline()
        self.rfile.readline()
        return b"".join(chunks)

    def date_time_string(self, timestamp: float | None = None) -> str:
        """The header `Date` follows a test's clock."""
        return super().date_time_string(wall_ms() // 1000 + self.server.forge.clock_ahead_s)

    def log_message(self, *_: object) -> None:
        pass


class ForgeMock:
    """A forge with one private repository.

    `intercept` sees each request first, and may answer it. To lose a response, it calls `respond`
    and returns `Response(0)`.
    """

    kind: str
    repository: str
    token: str
    api_path: str
    git_user: str | None = None  # None accepts any
    unauthorized: Response
    forbidden: Response
    login = LOGIN  # the token's account
    has_issues = True
    may_read_issues = True
    may_comment = True
    is_comparing = False  # whether conflicts are still unknown
    has_etags = False
    has_real_times = False
    clock_ahead_s = 0  # of the test's clock
    has_graphql = True
    limiter: RateLimiter | None = None

    def __init__(self, folder: Path, port: int = 0) -> None:
        from tests.harness.forge.issue_links import MockLinks  # which imports this module

        self.links = MockLinks(self)
        self.folder = folder
        self.bare = folder / f"{self.repository}.git"
        self.requests: list[Request] = []
        self.pulls: list[MockPull] = []
        self.issues: dict[int, MockIssue] = {}
        self.jobs: list[Job] = []
        self.runs: dict[str, dict] = {}  # by name: the fields of its JSON that are not the usual
        self.roles = {LOGIN: "write"}
        self._minutes = itertools.count(1)
        self._note_ids = itertools.count(1)
        self._git_results: dict[tuple, subprocess.CompletedProcess] = {}
        self.intercept: Callable[[Request], Response | None] = lambda _: None
        self.is_expired = False
        self.is_read_only = False
        self.page_size = 100
        self.bare.mkdir(parents=True)
        self.git("init", "--bare", "--template=", "--initial-branch=main")
        self.git("config", "receive.advertisePushOptions", "true")
        first = self.git("commit-tree", self.git("mktree"), "-m", "Start")
        self.git("update-ref", "refs/heads/main", first)
        self._server = ThreadingHTTPServer(("127.0.0.1", port), _Handler)
        self._server.forge = self
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        self.clone_url = f"{self.url}/{self.repository}.git"

    def __enter__(self) -> Self:
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()

    def enable_tls(self, context: ssl.SSLContext, name: str) -> None:
        """Serve HTTPS under this host name. Call it before entering."""
        self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        self.url = f"https://{name}:{self._server.server_port}"
        self.clone_url = f"{self.url}/{self.repository}.git"

    def git(self, *arguments: str, stdin: str = "") -> str:
        command = ["git", "-C", str(self.bare), *arguments]
        return subprocess.check_output(command, input=stdin, env=GIT_ENV, text=True).strip()

    def read_branch(self, name: str) -> str | None:
        ref = self.bare / "refs/heads" / name  # nothing packs them
        return ref.read_text().strip() if ref.is_file() else None

    def add_commit(self, branch: str, files: dict[str, str] | None = None) -> str:
        """Commit these top-level files. A new branch starts from `main`."""
        parent = self.read_branch(branch) or "main"
        tree = f"{parent}^{{tree}}"
        if files:
            lines = self.git("ls-tree", parent).splitlines()
            lines = [line for line in lines if line.partition("\t")[2] not in files]
            for name, text in files.items():
                blob = self.git("hash-object", "-w", "--stdin", stdin=text)
                lines.append(f"100644 blob {blob}\t{name}")
            tree = self.git("mktree", stdin="\n".join(lines))
        commit = self.git("commit-tree", tree, "-p", parent, "-m", branch)
        self.git("update-ref", f"refs/heads/{branch}", commit)
        return commit

    def add_pull(self, branch: str, title: str = "Fix", body: str = "", author: str = "") -> int:
        pull = self._add_pull(branch, "main", title)
        pull.body = body
        pull.author = author or self.login
        return pull.number

    def get_pull(self, number: int | str) -> MockPull | None:
        return next((pull for pull in self.pulls if pull.number == int(number)), None)

    def end_pull(self, number: int, state: str, author: str = "") -> None:
        """Mark it `merged` or `closed`. The base does not move."""
        pull = self.get_pull(number)
        pull.last_head = self.read_branch(pull.branch)
        pull.state = state
        pull.ended_by = author or self.login
        pull.updated = self._tick()

    def set_auto_merge(self, number: int) -> None:
        self.get_pull(number).merges_itself = True

    def set_role(self, login: str, role: str) -> None:
        """Make an account `write`, `read` or `bot`, which may write too. The default is `read`."""
        self.roles[login] = role

    def set_check(
        self, commit: str, name: str, state: str, log: str = "", run: str = "", **fields
    ) -> None:
        """Report one of `STATES`. The same name again is a rerun.

        On GitLab, the run `child` is a child pipeline.
        """
        assert state in STATES
        self.jobs.append(Job(len(self.jobs) + 1, commit, name, state, log, run, **fields))

    def add_cancelled_twin(self, commit: str) -> None:
        """Add a cancelled run of the commit's jobs, which another event started."""
        for job in self._list_jobs(commit, ""):
            self.set_check(commit, job.name, "cancelled", run="twin")

    def add_comment(self, number: int, author: str, text: str, path: str = "") -> Note:
        """A comment on a `path` is a review of its own."""
        pull = self.get_pull(number)
        if path:
            self.add_review(number, author, "commented", comments=[(path, text)])
        else:
            self._add_note(pull, author, text, self._tick())
        return pull.comments[-1]

    def add_review(
        self, number: int, author: str, verdict: str, text: str = "", comments=()
    ) -> Note:
        """`verdict` is a value of `Verdict`, or `pending`. `comments` has paths and texts."""
        pull = self.get_pull(number)
        time = self._tick()
        review = self._add_note(pull, author, text, time, verdict=str(verdict))
        for path, body in comments:
            self._add_note(pull, author, body, time, path=path, review=review)
        return review

    def resolve_threads(self, number: int) -> None:
        for note in self.get_pull(number).comments:
            note.is_resolved = bool(note.path)

    def add_issue(self, title: str, body: str, author: str) -> int:
        number = self._choose_number(list(self.issues.values()))
        time = self._tick() if self.has_real_times else START.isoformat()
        self.issues[number] = MockIssue(number, title, body, author, updated=time, created=time)
        return number

    def edit_issue(self, number: int, author: str, **texts: str) -> None:
        """Replace its `title` or `body`."""
        self._edit_texts(self.issues[number], author, texts)

    def edit_pull(self, number: int, author: str, **texts: str) -> None:
        self._edit_texts(self.get_pull(number), author, texts)

    def _edit_texts(self, item, author: str, texts: dict[str, str]) -> None:
        item.updated = self._tick()
        for name, text in texts.items():
            setattr(item, name, text)
            item.edits[name] = Edit(item.updated, author)

    def edit_comment(self, note: Note, author: str, text: str) -> None:
        note.text = text
        note.edit = Edit(self._tick(), author)

    def set_issue_state(self, number: int, state: str) -> None:
        self.issues[number].state = state
        self.issues[number].updated = self._tick()

    def set_label(self, number: int, label: str, author: str, *, is_added: bool = True) -> None:
        issue = self.issues[number]
        issue.updated = self._tick()
        change_id = 1000 * number + len(issue.label_changes)
        issue.label_changes.append(LabelChange(change_id, label, author, issue.updated, is_added))

    def rename_label(self, old: str, new: str) -> None:
        for issue in self.issues.values():
            issue.label_changes = [
                replace(change, label=new) if change.label == old else change
                for change in issue.label_changes
            ]

    def _list_issues(self, request: Request) -> list[MockIssue]:
        issues = list(self.issues.values())
        if label := request.query.get("labels"):
            return [one for one in issues if one.state == "open" and label in one.labels]
        if "since" in request.query:
            issues += self.pulls
        return self._keep_updated(request, issues)

    def _keep_updated(self, request: Request, items: list) -> list:
        """Only real times can be compared with a client's."""
        since = request.query.get("since") or request.query.get("updated_after", "")
        return [one for one in items if not self.has_real_times or one.updated >= since]

    def add_issue_comment(self, number: int, author: str, text: str) -> Note:
        return self._add_note(self.issues[number], author, text, self._tick())

    def respond_within_limit(self, request: Request) -> Response:
        """Add ETags and the `limiter` to the API's responses. A 304 is not counted."""
        response = self.respond(request)
        if not request.path.startswith("/api/"):
            return response
        headers = dict(response.headers)
        if self.has_etags and (request.method, response.status) == ("GET", 200):
            headers["ETag"] = f'W/"{hashlib.sha256(repr(response.body).encode()).hexdigest()}"'
            if request.headers.get("If-None-Match") == headers["ETag"]:
                response = Response(304)
                headers.pop("Link", None)
        if self.limiter:
            name = "graphql" if request.path.endswith("/graphql") else "core"
            if response.status != 304 and not self.limiter.count(name):
                response = self._refuse_for_limit(name)
            headers |= self.limiter.format_headers(self.kind, name)
        return Response(response.status, response.body, headers)

    def _refuse_for_limit(self, name: str) -> Response:
        return Response(429, b"Retry later\n")

    def respond(self, request: Request) -> Response:
        if request.path.startswith("/storage/"):
            if "Authorization" in request.headers:
                return Response(400, b"a signed URL takes no other credential")
            job = self.jobs[int(request.path.split("/")[2]) - 1]
            if job.reason and not job.log:
                return Response(404, b"BlobNotFound")
            return Response(200, job.log.encode())
        if match := re.fullmatch(rf"/{self.repository}(?:\.git)?(/.*)", request.path):
            return self._serve_git(request, match[1])
        if self.is_expired or request.headers.get("Authorization") != f"Bearer {self.token}":
            return self.unauthorized
        if response := self.links.serve(request):
            return response
        if not f"{request.path}/".startswith(f"{self.api_path}/"):
            return self._serve_root(request) or NOT_FOUND
        if self.is_read_only and request.method != "GET":
            return self.forbidden
        parts = [unquote(part) for part in request.path.removeprefix(self.api_path).split("/")[1:]]
        if not parts:
            return Response(200, self._format_repository())
        call = [request.method, *parts]
        if call == ["GET", "labels"]:
            changes = [one for issue in self.issues.values() for one in issue.label_changes]
            names = dict.fromkeys(change.label for change in changes)
            return self._paginate(request, [{"name": name} for name in names])
        if response := serve_comments(self, request, call):
            return Response(*response)
        for serve in (self._serve_pulls, self._serve_issues, self._serve_commits):
            if response := serve(request, call):
                return response
        return NOT_FOUND

    def _serve_git(self, request: Request, path: str) -> Response:
        scheme, _, encoded = request.headers.get("Authorization", "").partition(" ")
        login = base64.b64decode(encoded).decode() if scheme == "Basic" else ""
        user, _, password = login.partition(":")
        is_user = user and self.git_user in (None, user)
        if self.is_expired or not is_user or password != self.token:
            return Response(401, b"Access denied\n", {"WWW-Authenticate": 'Basic realm="git"'})
        service = request.query.get("service", "")
        if self.is_read_only and "git-receive-pack" in (service, path[1:]):
            return Response(403, b"Write access to repository not granted.\n")
        variables = GIT_ENV | {
            "GIT_PROJECT_ROOT": str(self.folder),
            "GIT_HTTP_EXPORT_ALL": "1",
            "REMOTE_USER": user,
            "REQUEST_METHOD": request.method,
            "PATH_INFO": f"/{self.repository}.git{path}",
            "QUERY_STRING": f"service={service}" if service else "",
            "CONTENT_TYPE": request.headers.get("Content-Type", ""),
            "HTTP_CONTENT_ENCODING": request.headers.get("Content-Encoding", ""),
            "GIT_PROTOCOL": request.headers.get("Git-Protocol", ""),
        }
        command = ["git", "http-backend"]
        done = subprocess.run(
            command, input=request.body, env=variables, capture_output=True, check=False
        )
        head, _, body = done.stdout.partition(b"\r\n\r\n")
        headers = dict(line.split(": ", 1) for line in head.decode().splitlines())
        return Response(int(headers.pop("Status", "200")[:3]), body, headers)

    def _paginate(self, request: Request, items: list, key: str = "", format_item=None) -> Response:
        size = min(self.page_size, int(request.query.get("per_page", 20)))
        page = int(request.query.get("page", 1))
        shown = items[(page - 1) * size : page * size]
        if format_item:
            shown = list(map(format_item, shown))
        headers = {}
        if page * size < len(items):
            headers["Link"] = f'<{self.url}{request.path}?page={page + 1}>; rel="next"'
        return Response(200, {"total_count": len(items), key: shown} if key else shown, headers)

    def _tick(self) -> str:
        """Each event is a minute after the last, unless the forge `has_real_times`."""
        time = START + timedelta(minutes=next(self._minutes))
        if self.has_real_times:
            time = datetime.fromtimestamp(wall_ms() / 1000 + self.clock_ahead_s, UTC)
        return time.strftime("%Y-%m-%dT%H:%M:%SZ")

    def _add_note(self, parent, author: str, text: str, time: str, **fields) -> Note:
        parent.comments.append(Note(next(self._note_ids), time, author, text, **fields))
        parent.updated = time
        return parent.comments[-1]

    def _read_head(self, pull: MockPull) -> str:
        """A deleted branch leaves the last head that was served."""
        head = pull.last_head or self.read_branch(pull.branch) or pull.seen_head or "0" * 40
        if pull.seen_head not in ("", head):
            pull.updated = self._tick()
        pull.seen_head = head
        return head

    def _run_git_once(self, *arguments: str) -> subprocess.CompletedProcess:
        """Run a command whose result depends only on its arguments."""
        if arguments not in self._git_results:
            command = ["git", "-C", str(self.bare), *arguments]
            self._git_results[arguments] = subprocess.run(
                command, env=GIT_ENV, capture_output=True, text=True, check=False
            )
        return self._git_results[arguments]

    def count_lines(self, pull: MockPull) -> dict[str, int]:
        commits = f"{self.read_branch(pull.base)}...{self._read_head(pull)}"
        lines = self._run_git_once("diff", "--numstat", commits).stdout.splitlines()
        counts = [line.replace("-", "0").split()[:2] for line in lines]
        return {
            "additions": sum(int(added) for added, _ in counts),
            "deletions": sum(int(deleted) for _, deleted in counts),
        }

    def has_conflict(self, pull: MockPull) -> bool:
        commits = (self._read_head(pull), self.read_branch(pull.base) or "")
        merge = self._run_git_once("merge-tree", "--write-tree", *commits)
        return "CONFLICT" in merge.stdout

    def _list_jobs(self, commit: str, run: str | None = None) -> list[Job]:
        jobs = [job for job in self.jobs if job.commit == commit and run in (None, job.run)]
        return list({(job.run, job.name): job for job in jobs}.values())

    def _list_runs(self, commit: str) -> list[Job]:
        """Return the workflow runs or pipelines. Each has the id of its first job."""
        firsts: dict[str, Job] = {}
        for job in self.jobs:
            if job.commit == commit:
                firsts.setdefault(job.run, job)
        runs = []
        for run, first in firsts.items():
            state = min((job.state for job in self._list_jobs(commit, run)), key=STATES.index)
            runs.append(first._replace(name="CI", state=state))
        return runs

    def _list_run_jobs(self, run_id: str) -> list[Job]:
        first = self.jobs[int(run_id) - 1]
        return self._list_jobs(first.commit, first.run)

    def _choose_number(self, siblings: list) -> int:
        return max((item.number for item in siblings), default=0) + 1

    def _add_pull(self, branch: str, base: str, title: str) -> MockPull | None:
        for pull in self.pulls:
            if (pull.branch, pull.base, pull.state) == (branch, base, "open") and not pull.is_fork:
                return None
        number = self._choose_number(self.pulls)
        time = self._tick()
        self.pulls.append(MockPull(number, branch, base, title, "", updated=time, created=time))
        return self.pulls[-1]
