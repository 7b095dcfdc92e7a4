"""Push 100 MB through a sandbox's proxy, and from a plain sandbox straight to the server."""

import os
import re
import shutil
import subprocess
import time
from pathlib import Path

from corral.runner.forge.setup.tokens import build_routes
from corral.runner.network.plan import Egress, ForgePlan, NetworkPlan
from corral.runner.sandbox.confinement import Grant, Sandbox, SandboxPlan
from tests.bench.figures import take_median
from tests.harness.forge.mocks import GIT_ENV, GitHubMock

COMMITS = """git init -q; for size in 2000000 100000000; do
  head -c $size /dev/urandom >$size; git add .; git commit -qm $size
done"""
PUSHES = 'while read -r commit; do git push -q "$0" $commit:refs/heads/corral/1; echo $?; done'


def read_peak_mib(pid):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) / 1024


def time_push(home, forge, network):
    """Return the large push's seconds, and the proxy's growth since a small one."""
    url = forge.clone_url
    plan = ForgePlan(
        variable="T", kind=forge.kind, url=forge.url, repository=forge.repository, remotes=(url,)
    )
    route = build_routes({"shop": plan}, {"T": forge.token})["shop"]
    route |= {"branch": "corral/1", "search_path": os.defpath}
    for name in ("journal", "home", "chat_mark", "sightings"):
        route[name] = str(forge.folder / name)
    if network is None:
        url = url.replace("://", f"://{forge.git_user}:{forge.token}@")
    sandbox = Sandbox(SandboxPlan(home=home, user_home=Path.home(), network=network))
    grant = Grant(egress=Egress(forge=route))
    command, variables = sandbox.enclose(
        ["sh", "-c", PUSHES, url], {"PATH": os.defpath}, home, grant
    )
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with subprocess.Popen(command, env=variables, **pipes) as process:
        for commit in (b"HEAD~\n", b"HEAD\n"):
            before_mib = read_peak_mib(process.pid)
            began = time.monotonic()
            process.stdin.write(commit)
            assert process.stdout.readline() == b"0\n"
        return time.monotonic() - began, read_peak_mib(process.pid) - before_mib


def measure_pushes(rounds, folder):
    home = folder / "pusher"
    home.mkdir()
    subprocess.run(["sh", "-ec", COMMITS], cwd=home, env=GIT_ENV, check=True)
    runs = []
    for _ in range(rounds):
        run = {}
        for side, network in (("direct_s", None), ("proxied_s", NetworkPlan(records=home))):
            with GitHubMock(folder / "forge") as forge:
                run[side], growth_mib = time_push(home, forge, network)
            forge.requests.clear()
            shutil.rmtree(forge.folder)
        runs.append(run | {"ratio": run["proxied_s"] / run["direct_s"], "growth_mib": growth_mib})
    return {name: take_median(run[name] for run in runs) for name in runs[0]}
