"""A real Gitea on loopback, with SQLite."""

import base64
import contextlib
import json
import os
import secrets
import subprocess
import urllib.request
from http.cookiejar import CookieJar
from urllib.error import HTTPError
from urllib.parse import quote, urlencode

from corral.local.servers.ports import free_port
from corral.local.servers.tether import tethered
from corral.local.servers.wait import until
from tests.harness import conda
from tests.harness.forge.issue_links import GiteaLinks
from tests.harness.forge.mock_server import MockPull

VERSION = "1.25.5"
OWNER = "owner"
PASSWORD = "a-password-for-tests"
SCOPES = ("write:repository", "write:issue")
SETTINGS = """\
I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
ROOT_URL = http://127.0.0.1:{port}/
DISABLE_SSH = true
OFFLINE_MODE = true
LFS_START_SERVER = true
[database]
DB_TYPE = sqlite3
SQLITE_JOURNAL_MODE = WAL
[security]
INSTALL_LOCK = true
[oauth2]
JWT_SIGNING_ALGORITHM = HS256
[indexer]
ISSUE_INDEXER_TYPE = db
[cron.update_checker]
ENABLED = false
[log]
LEVEL = Warn
"""
# What Actions reports for the states that a plain status lacks.
JOB_STATUSES = {
    "queued": ("pending", "Waiting to run"),
    "waiting": ("pending", "Blocked by required conditions"),
    "cancelled": ("failure", "Has been cancelled"),
}
REVIEW_EVENTS = {
    "approved": "APPROVED",
    "changes requested": "REQUEST_CHANGES",
    "commented": "COMMENT",
    "dismissed": "APPROVED",
    "pending": "PENDING",
}


class Gitea:
    """A running server, whose administrator is `OWNER`."""

    def __init__(self, port):
        self.url = f"http://127.0.0.1:{port}"
        self.users = {OWNER}
        self._http = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def call(self, method, path, body=None, user=OWNER):
        """Call the API below /api/v1, and return its JSON. Raises `HTTPError`."""
        login = base64.b64encode(f"{user}:{PASSWORD}".encode()).decode()
        headers = {"Authorization": f"Basic {login}", "Content-Type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        url = f"{self.url}/api/v1{path}"
        request = urllib.request.Request(url, data, headers, method=method)  # noqa: S310
        with self._http.open(request, timeout=60) as response:
            return json.loads(response.read() or "null")

    def post(self, path, data, content_type, user=OWNER):
        """Post bytes to the API, and return the response's bytes."""
        login = base64.b64encode(f"{user}:{PASSWORD}".encode()).decode()
        headers = {"Authorization": f"Basic {login}", "Content-Type": content_type}
        request = urllib.request.Request(f"{self.url}/api/v1{path}", data, headers)  # noqa: S310
        with self._http.open(request, timeout=60) as response:
            return response.read()

    def is_ready(self):
        with contextlib.suppress(OSError):
            return self.call("GET", "/version")

    def create_user(self, name):
        user = {"username": name, "email": f"{name}@example.org", "password": PASSWORD}
        self.call("POST", "/admin/users", user | {"must_change_password": False})
        self.users.add(name)

    def create_token(self, scopes=SCOPES, user=OWNER):
        body = {"name": secrets.token_hex(4), "scopes": scopes}
        return self.call("POST", f"/users/{user}/tokens", body, user)["sha1"]

    def create_repository(self, name, user=OWNER):
        """Create a private one with a commit on `main`, and return `USER/NAME`."""
        body = {"name": name, "private": True, "auto_init": True, "default_branch": "main"}
        return self.call("POST", "/user/repos", body, user)["full_name"]

    def locate_with_login(self, repository, user=OWNER):
        """Return a URL for the test's own git."""
        return f"{self.url}/{repository}.git".replace("://", f"://{user}:{PASSWORD}@")


class GiteaRepository:
    """A real repository with the controls of `ForgeMock`. The token is that of `login`.

    Accounts are created when first named, and may read. Gitea has no accounts for bots.
    """

    kind = "gitea"

    def __init__(self, server, login=OWNER):
        self.server = server
        self.url = server.url
        self.login = login
        self.repository = server.create_repository(secrets.token_hex(4))
        self.roles = {OWNER: "write"}
        self.links = GiteaLinks(self)
        self._checks = {}
        self.set_role(login, "write")
        self.token = server.create_token(["write:repository", "read:issue"], login)

    def call(self, method, path, body=None, user=OWNER):
        if user not in self.roles:
            self.set_role(user, "read")
        return self.server.call(method, f"/repos/{self.repository}{path}", body, user)

    @property
    def pulls(self):
        items = sorted(self.call("GET", "/pulls?state=all"), key=lambda item: item["number"])
        return [
            MockPull(i["number"], i["head"]["label"], i["base"]["ref"], i["title"], i["body"])
            for i in items
        ]

    def _try(self, *arguments):
        try:
            return self.call(*arguments) or True
        except HTTPError as error:
            error.close()
            return None

    def set_role(self, login, role):
        if login not in self.server.users:
            self.server.create_user(login)
        if login != OWNER:
            permission = role if role in ("read", "admin") else "write"
            self.call("PUT", f"/collaborators/{login}", {"permission": permission})
        self.roles[login] = role

    def read_branch(self, name):
        branch = self._try("GET", f"/branches/{quote(name)}")
        return branch and branch["commit"]["id"]

    def add_commit(self, branch, files=None):
        start = branch if self.read_branch(branch) else "main"
        changes = []
        for name, text in (files or {secrets.token_hex(4): ""}).items():
            content = base64.b64encode(text.encode()).decode()
            change = {"operation": "create", "path": name, "content": content}
            if old := self._try("GET", f"/contents/{name}?ref={quote(start)}"):
                change |= {"operation": "update", "sha": old["sha"]}
            changes.append(change)
        fields = {"branch": start, "new_branch": branch, "files": changes}
        return self.call("POST", "/contents", fields)["commit"]["sha"]

    def add_pull(self, branch, title="Fix", body="", author=""):
        fields = {"head": branch, "base": "main", "title": title, "body": body}
        return self.call("POST", "/pulls", fields, author or self.login)["number"]

    def end_pull(self, number, state, author=OWNER):
        if state == "merged":
            self._merge(number, author, force_merge=author == OWNER)
        else:
            self.call("PATCH", f"/pulls/{number}", {"state": state}, author)

    def set_auto_merge(self, number):
        """It waits for a required check that never comes."""
        rule = {"rule_name": "main", "enable_push": True, "enable_status_check": True}
        self._try("POST", "/branch_protections", rule | {"status_check_contexts": ["never"]})
        self._merge(number, OWNER, merge_when_checks_succeed=True)

    def _merge(self, number, author, **options):
        """Gitea refuses until it has looked for conflicts."""
        call = ("POST", f"/pulls/{number}/merge", {"Do": "merge", **options}, author)
        until(lambda: self._try(*call), what="the merge", timeout_s=30)

    def set_check(self, commit, name, state, log=""):
        """The log is the status's description."""
        names = self._checks.setdefault(commit, [])
        if name not in names:
            names.append(name)
        status = {"context": name, "state": state, "description": log}
        if state in JOB_STATUSES:
            status["state"], status["description"] = JOB_STATUSES[state]
            status["target_url"] = (
                f"/{self.repository}/actions/runs/{900 + names.index(name)}/jobs/0"
            )
        self.call("POST", f"/statuses/{commit}", status)

    def add_cancelled_twin(self, commit):
        for name in list(self._checks[commit]):
            self.set_check(commit, f"{name} (push)", "cancelled")

    def add_comment(self, number, author, text, path=""):
        if path:
            return self.add_review(number, author, "commented", comments=[(path, text)])
        return self.call("POST", f"/issues/{number}/comments", {"body": text}, author)

    add_issue_comment = add_comment

    def edit_comment(self, comment, author, text):
        """Only a plain comment can be edited through the API."""
        self.call("PATCH", f"/issues/comments/{comment['id']}", {"body": text}, author)

    def edit_issue(self, number, author, **texts):
        self.call("PATCH", f"/issues/{number}", texts, author)

    edit_pull = edit_issue

    def add_review(self, number, author, verdict, text="", comments=()):
        """The pull request's author can only comment. A request for changes needs a text."""
        inline = [{"path": path, "body": body, "new_position": 1} for path, body in comments]
        fields = {"event": REVIEW_EVENTS[verdict], "body": text, "comments": inline}
        review = self.call("POST", f"/pulls/{number}/reviews", fields, author)
        if verdict == "dismissed":
            self.call("POST", f"/pulls/{number}/reviews/{review['id']}/dismissals", {})
        return review

    def resolve_threads(self, number):
        """Only the web pages can do this."""
        cookies = CookieJar()
        handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor(cookies)
        browser = urllib.request.build_opener(*handlers)

        def submit(path, **fields):
            fields |= {cookie.name: cookie.value for cookie in cookies if cookie.name == "_csrf"}
            browser.open(self.url + path, urlencode(fields).encode(), timeout=60).close()

        submit("/user/login", user_name=OWNER, password=PASSWORD)
        for review in self.call("GET", f"/pulls/{number}/reviews"):
            for comment in self.call("GET", f"/pulls/{number}/reviews/{review['id']}/comments"):
                path = f"/{self.repository}/issues/resolve_conversation"
                submit(path, origin="timeline", action="Resolve", comment_id=comment["id"])

    def add_issue(self, title, body, author):
        return self.call("POST", "/issues", {"title": title, "body": body}, author)["number"]

    def set_issue_state(self, number, state):
        self.call("PATCH", f"/issues/{number}", {"state": state})

    def rename_label(self, old, new):
        (item,) = [item for item in self.call("GET", "/labels") if item["name"] == old]
        self.call("PATCH", f"/labels/{item['id']}", {"name": new})

    def set_label(self, number, label, author, *, is_added=True):
        known = {item["name"]: item for item in self.call("GET", "/labels")}
        item = known.get(label) or self.call("POST", "/labels", {"name": label, "color": "#00aabb"})
        if is_added:
            self.call("POST", f"/issues/{number}/labels", {"labels": [item["id"]]}, author)
        else:
            self.call("DELETE", f"/issues/{number}/labels/{item['id']}", user=author)


@contextlib.contextmanager
def run_gitea(folder):
    folder.mkdir(parents=True, exist_ok=True)
    port = free_port()
    settings = folder / "app.ini"
    settings.write_text(SETTINGS.format(port=port))
    gitea = [str(conda.program("gitea", VERSION)), "-w", str(folder), "-c", str(settings)]
    user = ["--username", OWNER, "--password", PASSWORD, "--email", "owner@example.org"]
    variables = {"PATH": os.environ["PATH"], "HOME": str(folder)}
    with (folder / "gitea.log").open("w") as log:
        options = {"env": variables, "cwd": folder, "stdout": log, "stderr": log}
        subprocess.run([*gitea, "migrate"], check=True, **options)
        subprocess.run([*gitea, "admin", "user", "create", "--admin", *user], check=True, **options)
        with subprocess.Popen(tethered([*gitea, "web"]), **options) as process:
            try:
                server = Gitea(port)
                until(server.is_ready, what="Gitea", timeout_s=90)
                yield server
            finally:
                process.kill()
