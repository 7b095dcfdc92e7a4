"""A forge's repository in a folder, and Corral's repositories that fetch from it."""

import os
import subprocess
from types import SimpleNamespace

from corral.runner.checks import repository
from corral.runner.projects.repositories.git import Git
from corral.runner.supervision.launcher import Launcher
from corral.runner.supervision.store import RecordStore


def run_git(directory, *arguments):
    identity = ("-c", "user.name=Test", "-c", "user.email=test@example.org")
    command = ("git", "-C", directory, *identity, *arguments)
    variables = {"PATH": os.environ["PATH"]}
    return subprocess.check_output(command, env=variables, text=True).strip()


class ForgeRepository:
    """The project `shop`. `server` is the forge's repository, and `original` the owner's clone."""

    def __init__(self, folder, monkeypatch):
        self.folder = folder
        self.server = folder / "git/acme/shop.git"
        self.original = folder / "original"
        if not self.server.exists():
            self._create()
        monkeypatch.setattr(repository, "LOCAL_URL", f"file://{folder}")
        self.plan = SimpleNamespace(
            environment={"PATH": os.environ["PATH"], "HOME": str(folder)},
            clones_directory=None,
            projects={"shop": {"path": str(self.original), "check": "true"}},
            forges={"shop": {"url": "https://forge.example.org", "repository": "acme/shop"}},
        )

    def _create(self):
        self.server.mkdir(parents=True)
        run_git(self.server, "init", "-q", "-b", "main")
        (self.server / "README").write_text("shop\n")
        run_git(self.server, "add", ".")
        run_git(self.server, "commit", "-qm", "Start")
        run_git(self.folder, "clone", "-q", self.server, self.original)

    def start_runner(self):
        """Return the repositories as a new runner has them."""
        store = RecordStore(self.folder / "records")
        store.open()
        git = Git(self.plan, Launcher(store, "boot", None))
        scope = ("coder", "matrix")
        return repository.CheckRepositories(scope, self.plan, self.folder / "channels", git)

    def push(self, branch, files, start="main"):
        """Make `branch` one commit after `start`, and return that commit."""
        run_git(self.server, "checkout", "-qB", branch, start)
        for name, text in files.items():
            (self.server / name).write_text(text)
        run_git(self.server, "add", ".")
        run_git(self.server, "commit", "-qm", branch)
        run_git(self.server, "checkout", "-q", "main")
        return run_git(self.server, "rev-parse", branch)
