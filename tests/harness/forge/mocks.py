"""GitHub and GitLab on loopback, after their published APIs, with a real git repository.

    with GitHubMock(tmp_path / "forge") as forge:
        ...  # forge.url, .repository, .token, .clone_url, .bare; `main` has one commit

They serve from threads, and refuse the wrong kind of authentication, for git too.
"""

import base64
import json
import os
import re
import ssl
import subprocess
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple, Self
from urllib.parse import parse_qsl, quote, unquote

GIT_ENV = {
    "PATH": os.environ["PATH"],
    "GIT_CONFIG_NOSYSTEM": "1",
    "GIT_AUTHOR_NAME": "Ada",
    "GIT_AUTHOR_EMAIL": "ada@example.org",
    "GIT_COMMITTER_NAME": "Ada",
    "GIT_COMMITTER_EMAIL": "ada@example.org",
}


class Request(NamedTuple):
    method: str
    path: str
    query: dict[str, str]
    headers: Any
    body: bytes


@dataclass
class Response:
    """A body that is not bytes is sent as JSON. Status 0 cuts the connection."""

    status: int
    body: Any = b""
    headers: dict[str, str] = field(default_factory=dict)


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
    comments: list[dict] = field(default_factory=list)


class Job(NamedTuple):
    id: int
    commit: str
    name: str
    state: str
    log: str


NOT_FOUND = Response(404, {"message": "Not Found"})


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def serve(self) -> None:
        path, _, query = self.path.partition("?")
        try:
            body = self.read_body()
        except ValueError:  # the request was cut
            self.close_connection = True
            return
        request = Request(self.command, path, dict(parse_qsl(query)), self.headers, body)
        forge = self.server.forge
        forge.requests.append(request)
        response = forge.intercept(request) or forge.respond(request)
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

    def __init__(self, folder: Path, port: int = 0) -> None:
        self.folder = folder
        self.bare = folder / f"{self.repository}.git"
        self.requests: list[Request] = []
        self.pulls: list[MockPull] = []
        self.jobs: list[Job] = []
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

    def git(self, *arguments: str) -> str:
        command = ["git", "-C", str(self.bare), *arguments]
        return subprocess.check_output(command, input="", env=GIT_ENV, text=True).strip()

    def read_branch(self, name: str) -> str | None:
        ref = self.bare / "refs/heads" / name  # nothing packs them
        return ref.read_text().strip() if ref.is_file() else None

    def add_commit(self, branch: str) -> str:
        parent = self.read_branch(branch) or "main"
        commit = self.git("commit-tree", f"{parent}^{{tree}}", "-p", parent, "-m", branch)
        self.git("update-ref", f"refs/heads/{branch}", commit)
        return commit

    def end_pull(self, number: int, state: str) -> None:
        """Mark it `merged` or `closed`. The base does not move."""
        pull = self.pulls[number - 1]
        pull.last_head = self.read_branch(pull.branch)
        pull.state = state

    def set_check(self, commit: str, name: str, state: str, log: str = "") -> None:
        """Report `pending`, `success` or `failure`. The same name again is a rerun."""
        self.jobs.append(Job(len(self.jobs) + 1, commit, name, state, log))

    def add_comment(self, number: int, author: str, text: str, path: str = "") -> None:
        comments = self.pulls[number - 1].comments
        count = len(comments)
        time = f"2026-01-01T00:{count // 60:02}:{count % 60:02}Z"
        comment = {"id": count + 1, "created_at": time, "body": text}
        comments.append(comment | self._format_comment(author, path))

    def respond(self, request: Request) -> Response:
        if request.path.startswith("/storage/"):
            if "Authorization" in request.headers:
                return Response(400, b"a signed URL takes no other credential")
            return Response(200, self.jobs[int(request.path.split("/")[2]) - 1].log.encode())
        if match := re.fullmatch(rf"/{self.repository}(?:\.git)?(/.*)", request.path):
            return self._serve_git(request, match[1])
        if self.is_expired or request.headers.get("Authorization") != f"Bearer {self.token}":
            return self.unauthorized
        if not f"{request.path}/".startswith(f"{self.api_path}/"):
            return NOT_FOUND
        if self.is_read_only and request.method != "GET":
            return self.forbidden
        parts = [unquote(part) for part in request.path.removeprefix(self.api_path).split("/")[1:]]
        if not parts:
            return Response(200, {"id": 1, "default_branch": "main"})
        call = [request.method, *parts]
        return self._serve_pulls(request, call) or self._serve_commits(request, call) or NOT_FOUND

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

    def _paginate(self, request: Request, items: list, key: str = "") -> Response:
        size = min(self.page_size, int(request.query.get("per_page", 20)))
        page = int(request.query.get("page", 1))
        shown = items[(page - 1) * size : page * size]
        headers = {}
        if page * size < len(items):
            headers["Link"] = f'<{self.url}{request.path}?page={page + 1}>; rel="next"'
        return Response(200, {"total_count": len(items), key: shown} if key else shown, headers)

    def _list_jobs(self, commit: str) -> list[Job]:
        return list({job.name: job for job in self.jobs if job.commit == commit}.values())

    def _list_runs(self, commit: str) -> list[Job]:
        """A commit's jobs are one workflow run or pipeline, with the id of the first."""
        states = {job.state for job in self._list_jobs(commit)}
        if not states:
            return []
        first = next(job for job in self.jobs if job.commit == commit)
        state = min(states, key=["pending", "failure", "success"].index)
        return [first._replace(name="CI", state=state)]

    def _add_pull(self, branch: str, base: str, title: str) -> MockPull | None:
        for pull in self.pulls:
            if (pull.branch, pull.base, pull.state) == (branch, base, "open") and not pull.is_fork:
                return None
        self.pulls.append(MockPull(len(self.pulls) + 1, branch, base, title, ""))
        return self.pulls[-1]

    def _redirect_log(self, job: str) -> Response:
        return Response(302, headers={"Location": f"{self.url}/storage/{job}?sig=a%2Fb"})


class GitHubMock(ForgeMock):
    """GitHub Enterprise Server. A fine-grained token cannot read check runs."""

    kind = "github"
    repository = "acme/shop"
    token = "dummy-github-4f9a1c7e2b8d6035a1c9"
    api_path = "/api/v3/repos/acme/shop"
    git_user = "x-access-token"
    is_fine_grained = False
    unauthorized = Response(401, {"message": "Bad credentials"})
    forbidden = Response(403, {"message": "Resource not accessible by personal access token"})

    def _serve_pulls(self, request: Request, call: list[str]) -> Response | None:
        fields = json.loads(request.body or "{}")
        match call:
            case ["GET", "pulls"]:
                branch = request.query.get("head", "").partition(":")[2]
                state = request.query.get("state", "open")
                items = [self._format_pull(p) for p in self.pulls[::-1] if branch in ("", p.branch)]
                return self._paginate(request, [i for i in items if state in ("all", i["state"])])
            case ["POST", "pulls"]:
                return self._create_pull(fields)
            case ["PATCH", "pulls", number]:
                pull = self.pulls[int(number) - 1]
                pull.title = fields.get("title", pull.title)
                pull.body = fields.get("body", pull.body)
                return Response(200, self._format_pull(pull))
            case ["GET", "issues" | "pulls" as kind, number, "comments"]:
                comments = self.pulls[int(number) - 1].comments
                items = [item for item in comments if ("path" in item) == (kind == "pulls")]
                return self._paginate(request, items)
            case ["GET", "pulls", _, "reviews"]:
                return self._paginate(request, [])
        return None

    def _create_pull(self, fields: dict) -> Response:
        if not all(self.read_branch(fields.get(key, "")) for key in ("head", "base")):
            return Response(422, {"message": "Validation Failed"})
        pull = self._add_pull(fields["head"], fields["base"], fields["title"])
        if pull is None:
            errors = [{"code": "custom", "message": "A pull request already exists."}]
            return Response(422, {"message": "Validation Failed", "errors": errors})
        pull.body = fields.get("body", "")
        pull.is_draft = fields.get("draft", False)
        return Response(201, self._format_pull(pull))

    def _serve_commits(self, request: Request, call: list[str]) -> Response | None:
        match call:
            case ["GET", "branches", *name] if commit := self.read_branch("/".join(name)):
                return Response(200, {"commit": {"sha": commit}})
            case ["GET", "commits", _, "status"]:
                return self._paginate(request, [], "statuses")
            case ["GET", "commits", _, "check-runs"] if self.is_fine_grained:
                return self.forbidden
            case ["GET", "commits", commit, "check-runs"]:
                extra = {"check_suite": {"id": 1}, "output": {"summary": None}}
                items = [self._format_job(job) | extra for job in self._list_jobs(commit)]
                return self._paginate(request, items, "check_runs")
            case ["GET", "actions", "runs"]:
                extra = {"check_suite_id": 1, "workflow_id": 1, "event": "push"}
                runs = self._list_runs(request.query["head_sha"])
                items = [self._format_job(run) | extra for run in runs]
                return self._paginate(request, items, "workflow_runs")
            case ["GET", "actions", "runs", run, "jobs"]:
                jobs = self._list_jobs(self.jobs[int(run) - 1].commit)
                return self._paginate(request, list(map(self._format_job, jobs)), "jobs")
            case ["GET", "actions", "jobs", job, "logs"]:
                return self._redirect_log(job)
        return None

    def _format_pull(self, pull: MockPull) -> dict:
        head = pull.last_head or self.read_branch(pull.branch)
        return {
            "number": pull.number,
            "html_url": f"{self.url}/{self.repository}/pull/{pull.number}",
            "state": "open" if pull.state == "open" else "closed",
            "merged_at": "2026-01-01T00:00:00Z" if pull.state == "merged" else None,
            "draft": pull.is_draft,
            "head": {"ref": pull.branch, "sha": head, "repo": {"id": 2 if pull.is_fork else 1}},
            "base": {"ref": pull.base, "repo": {"id": 1}},
        }

    def _format_job(self, job: Job) -> dict:
        if job.state == "pending":
            return {"id": job.id, "name": job.name, "status": "in_progress", "conclusion": None}
        return {"id": job.id, "name": job.name, "status": "completed", "conclusion": job.state}

    def _format_comment(self, author: str, path: str) -> dict:
        place = {"path": path, "line": 1} if path else {}
        return {"user": {"login": author}, **place}


class GitLabMock(ForgeMock):
    """GitLab, with a project in a subgroup. A description's `/merge` merges."""

    kind = "gitlab"
    repository = "acme/web/shop"
    token = "dummy-gitlab-7c2e9b4a1f6d8053b7e2"
    api_path = f"/api/v4/projects/{quote(repository, safe='')}"
    unauthorized = Response(401, {"error": "invalid_token", "error_description": "Expired."})
    forbidden = Response(403, {"error": "insufficient_scope", "scope": "api"})

    def _serve_pulls(self, request: Request, call: list[str]) -> Response | None:
        fields = json.loads(request.body or "{}")
        match call:
            case ["GET", "merge_requests"]:
                branch = request.query.get("source_branch", "")
                items = [self._format_pull(p) for p in self.pulls[::-1] if branch in ("", p.branch)]
                return self._paginate(request, items)
            case ["POST", "merge_requests"]:
                values = [fields.get(key) for key in ("source_branch", "target_branch", "title")]
                if not all(values):
                    return Response(400, {"error": "a parameter is missing"})
                if pull := self._add_pull(*values):
                    return Response(201, self._edit_pull(pull, fields))
                return Response(409, {"message": ["Another open merge request already exists"]})
            case ["GET" | "PUT", "merge_requests", number]:
                return Response(200, self._edit_pull(self.pulls[int(number) - 1], fields))
            case ["GET", "merge_requests", number, "notes"]:
                return self._paginate(request, self.pulls[int(number) - 1].comments[::-1])
        return None

    def _serve_commits(self, request: Request, call: list[str]) -> Response | None:
        match call:
            case ["GET", "repository", "branches", name] if commit := self.read_branch(name):
                return Response(200, {"commit": {"id": commit}})
            case ["GET", "pipelines"]:
                runs = self._list_runs(request.query["sha"])
                return self._paginate(request, list(map(self._format_job, runs)))
            case ["GET", "repository", "commits", commit, "statuses"]:
                return self._paginate(request, list(map(self._format_job, self._list_jobs(commit))))
            case ["GET", "jobs", job, "trace"]:
                return Response(200, self.jobs[int(job) - 1].log.encode())
        return None

    def _edit_pull(self, pull: MockPull, fields: dict) -> dict:
        pull.title = fields.get("title", pull.title)
        pull.body = fields.get("description", pull.body)
        pull.is_draft = pull.title.startswith("Draft:")
        if re.search(r"(?im)^/merge(\s|$)", pull.body.replace("\r", "").strip()):
            self.end_pull(pull.number, "merged")
        return self._format_pull(pull)

    def _format_pull(self, pull: MockPull) -> dict:
        return {
            "id": 1000 + pull.number,
            "iid": pull.number,
            "web_url": f"{self.url}/{self.repository}/-/merge_requests/{pull.number}",
            "state": "opened" if pull.state == "open" else pull.state,
            "draft": pull.is_draft,
            "sha": pull.last_head or self.read_branch(pull.branch),
            "source_branch": pull.branch,
            "target_branch": pull.base,
            "source_project_id": 2 if pull.is_fork else 1,
            "target_project_id": 1,
        }

    def _format_job(self, job: Job) -> dict:
        return {
            "id": job.id,
            "name": job.name,
            "sha": job.commit,
            "ref": "branch",
            "status": {"pending": "running", "failure": "failed"}.get(job.state, job.state),
            "allow_failure": False,
        }

    def _format_comment(self, author: str, path: str) -> dict:
        place = {"position": {"new_path": path, "new_line": 1}} if path else {}
        return {"author": {"username": author}, "system": False, **place}
