"""A real Gitea on loopback, with SQLite."""

import base64
import contextlib
import json
import os
import secrets
import subprocess
import urllib.request

from corral.local.servers.ports import free_port
from corral.local.servers.tether import tethered
from corral.local.servers.wait import until
from tests.harness import conda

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


class Gitea:
    """A running server, whose administrator is `OWNER`."""

    def __init__(self, port):
        self.url = f"http://127.0.0.1:{port}"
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

    def is_ready(self):
        with contextlib.suppress(OSError):
            return self.call("GET", "/version")

    def create_user(self, name):
        user = {"username": name, "email": f"{name}@example.org", "password": PASSWORD}
        self.call("POST", "/admin/users", user | {"must_change_password": False})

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
