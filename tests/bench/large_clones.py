"""Compare the CPU time of the owner's clone and a colleague's, in a repository with a long history.

The runner's own code makes the clones in this process, without a sandbox. The server is a folder.
"""

import itertools
import os
import random
import resource
import shutil
import subprocess
import tempfile
import uuid
from pathlib import Path

from corral.cowboy.runner_plans import build_plans
from corral.runner.projects.checkouts import Checkouts
from corral.runner.projects.clones.clone_requests import CloneRequest
from corral.runner.supervision import processes
from corral.runner.supervision.launcher import Launcher
from corral.runner.supervision.store import RecordStore
from tests.bench.figures import take_median
from tests.harness.forge.mocks import GIT_ENV
from tests.unit.runner.test_plan import sources

OBJECTS = 500_000
FOLDERS = 50
FILES = 40  # in each folder
CHANGES = 7  # files in each commit, which also has two new trees
FILE_BYTES = 400


def generate_history(objects):
    """Yield the commands for `git fast-import`."""
    chance = random.Random(0)
    everything = list(itertools.product(range(FOLDERS), range(FILES)))
    for number in range(objects // (CHANGES + 3)):
        yield b"commit refs/heads/main\n"
        yield b"committer A <a@example.org> %d +0000\ndata 0\n" % (1_600_000_000 + number)
        changed = [(number % FOLDERS, file) for file in chance.sample(range(FILES), CHANGES)]
        for folder, file in changed if number else everything:
            content = chance.randbytes(FILE_BYTES // 2).hex().encode()
            yield b"M 644 inline %d/%d\ndata %d\n%b\n" % (folder, file, len(content), content)


def import_history(bare, objects=OBJECTS):
    """Replace that repository's `main`."""
    with tempfile.TemporaryFile() as commands:
        commands.writelines(generate_history(objects))
        commands.seek(0)
        command = ["git", "-C", bare, "fast-import", "--quiet", "--force"]
        subprocess.run(command, stdin=commands, env=GIT_ENV, check=True)


def create_project(folder, objects):
    """Return the owner's repository, which has an unpublished commit."""

    def git(*arguments):
        subprocess.run(["git", *arguments], cwd=folder, env=GIT_ENV, check=True)

    git("init", "-q", "--bare", "--initial-branch=main", "server")
    import_history(folder / "server", objects)
    git("clone", "-q", "server", "shop")
    git("-C", "shop", "commit", "-qm", "Unpublished", "--allow-empty")
    return folder / "shop"


def read_own_cpu_s():
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(usage.ru_utime + usage.ru_stime for usage in usages)


async def time_clone_s(checkouts, project, *, is_for_guest):
    checkout = checkouts.paths.locate_entry("shop", str(uuid.uuid4()))
    request = CloneRequest(project, checkout, "corral/bench", is_for_guest=is_for_guest)
    before_s = read_own_cpu_s()
    await checkouts.provide(request)
    took_s = read_own_cpu_s() - before_s
    shutil.rmtree(checkout)
    return took_s


def open_checkouts(folder):
    variables = {"PATH": os.environ["PATH"], "HOME": str(folder)}
    plan = build_plans(sources(kind="acp", command=["true"]), variables)["a2a"]
    store = RecordStore(folder / "runs")
    store.open()
    launcher = Launcher(store, processes.boot_id(), None)
    return Checkouts(plan, folder / "checkouts-scout/a2a", launcher, lambda _: True, None)


async def measure(rounds, objects=OBJECTS):
    """Return seconds, and the ratio of a colleague's later clone to the owner's."""
    with tempfile.TemporaryDirectory(prefix="corral-bench-") as name:
        project = {"path": str(create_project(Path(name), objects))}
        checkouts = open_checkouts(Path(name))
        first_s = await time_clone_s(checkouts, project, is_for_guest=True)
        pairs = []
        for _ in range(rounds):
            owner_s = await time_clone_s(checkouts, project, is_for_guest=False)
            later_s = await time_clone_s(checkouts, project, is_for_guest=True)
            pairs.append((owner_s, later_s))
    return {
        "owner_s": take_median(owner_s for owner_s, _ in pairs),
        "colleague_first_s": first_s,
        "colleague_later_s": take_median(later_s for _, later_s in pairs),
        "of_owner": take_median(later_s / owner_s for owner_s, later_s in pairs),
    }
