"""The package builds from both folders, and the README's commands work outside the checkout."""

import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tarfile
import tomllib
import venv
import zipfile
from pathlib import Path

import pytest

from corral.local.servers import synapse
from corral.local.servers.ports import free_port
from tests.contract.agents import SCRIPTED_AGENT
from tests.contract.local.kit import Shell
from tests.contract.local.test_chat_agent import completion, model_api
from tests.harness import conda
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.console import Console
from tests.lint import repository

PIP = [sys.executable, "-I", "-m", "pip", "--quiet"]
# What building and running another commit leaves in a clone.
LEFTOVERS = (
    "build/lib/corral/core/httpserver.py",
    "python/build/lib/corral/core/httpserver.py",
    "python/corral/core/__pycache__/httpserver.cpython-311.pyc",
    "python/corral/removed/__pycache__/__init__.cpython-311.pyc",
)


def build(folder, scratch, leftovers=()):
    """Build a wheel from a copy of the checkout, with the pinned build tool."""
    source = scratch / "source"
    ignored = shutil.ignore_patterns(".*", "__pycache__", "build", "*.egg-info")
    shutil.copytree(repository.ROOT, source, symlinks=True, ignore=ignored)
    for name in leftovers:
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        (source / name).touch()
    options = ["--no-deps", "--no-build-isolation", "--wheel-dir", scratch]
    subprocess.run([*PIP, "wheel", *options, source / folder], check=True)
    return next(scratch.glob("corral-*.whl"))


@pytest.mark.suite("ci")
@pytest.mark.parametrize("folder", [".", "python"])
def test_the_wheel_has_exactly_the_commits_files(folder, tmp_path):
    wanted = [repository.name(path) for path in repository.files()]
    with zipfile.ZipFile(build(folder, tmp_path, LEFTOVERS)) as wheel:
        packed = {f"python/{name}" for name in wheel.namelist() if ".dist-info/" not in name}
        assert {name for name in wanted if name.startswith("python/corral/")} == packed
        info = {Path(name).name: wheel.read(name) for name in wheel.namelist() if "-info/" in name}
    assert b"\n# Corral\n" in info["METADATA"]
    assert b"Apache License" in info["LICENSE"]


@pytest.mark.parametrize("folder", [".", "python"])
def test_the_source_archive_has_the_readme_and_the_licence_as_files(folder, tmp_path):
    argv = [sys.executable, "-m", "hatchling", "build", "--target=sdist", f"--directory={tmp_path}"]
    subprocess.run(argv, cwd=repository.ROOT / folder, check=True)
    with tarfile.open(next(tmp_path.glob("corral-*.tar.gz"))) as archive:
        assert {"README.md", "LICENSE"} <= {Path(one.name).name for one in archive if one.isfile()}


@pytest.mark.timeout(600)
def test_the_installed_program_runs_the_readmes_commands(reachable):
    ready_to_start()
    prefix = reachable / "env"
    venv.create(prefix, symlinks=True)
    wheel = build(".", reachable)
    subprocess.run([*PIP, "--python", prefix, "install", "--no-deps", wheel], check=True)
    (packages,) = prefix.glob("lib/*/site-packages")
    for library in Path(sysconfig.get_path("purelib")).iterdir():
        if not re.search("corral|synapse", library.name):  # the extra `test` installs both
            (packages / library.name).symlink_to(library)
    shell = Shell(reachable, {"PATH": os.environ["PATH"]}, (str(prefix / "bin/corral"),))

    (line,) = shell.run("demo", status=69).stderr.splitlines()
    assert "pip install matrix-synapse" in line

    shell.env[synapse.PYTHON_VARIABLE] = str(synapse.find_python())
    readme = (repository.ROOT / "README.md").read_text()
    up, say, demo = (
        shlex.split(re.search(rf"^\./corral {name}\b(.*)", readme, re.MULTILINE)[1], comments=True)
        for name in ("up", "say", "demo")
    )
    with shell.up(*up):
        assert shell.say(*say) == "desserts"
        console = Console(shell.printed)
        console.check_files()
        assert [one["origin"] for one in console.get("messages")["messages"]] == ["matrix"]
    assert shell.run("demo", *demo).stdout.strip().startswith("PASS")


def test_the_newest_supported_python_runs_a_deployment(reachable):
    ready_to_start()
    project = tomllib.loads((repository.ROOT / "pyproject.toml").read_text())["project"]
    minor = int(project["requires-python"].rpartition("<3.")[2])
    wheel, prefix = build(".", reachable), reachable / "env"
    python = conda.install("python", f"3.{minor - 1}", "python")
    subprocess.run([python, "-Im", "venv", "--without-pip", prefix], check=True)
    pip = [python, "-Im", "pip", "--quiet", "--python", prefix]
    subprocess.run([*pip, "install", "--no-compile", wheel], check=True)
    variables = {"PATH": os.environ["PATH"], synapse.PYTHON_VARIABLE: str(synapse.find_python())}
    shell = Shell(reachable, variables, (str(prefix / "bin/corral"),))
    with shell.up("--bridge", "--", "rev"):
        assert shell.say("stressed") == "desserts"
        assert shell.run("doctor").stdout.endswith(" 0 failed\n")


def readme_up(option):
    """The arguments of the README's `corral up` line that has this option."""
    readme = (repository.ROOT / "README.md").read_text()
    return shlex.split(re.search(rf"`\./corral up\b(.*{option} .*)`", readme)[1])


def at(url, arguments):
    return [url if argument.startswith("http://") else argument for argument in arguments]


def test_the_readmes_commands_for_real_agents(reachable):
    """Each command as written, against a stub of the agent or server that it names."""
    ready_to_start()
    shell, port = Shell(reachable), str(free_port())
    stub = reachable / "bin/claude-agent-acp"
    stub.parent.mkdir()
    stub.write_text(f"#!/bin/sh\nexec {sys.executable} {SCRIPTED_AGENT} {reachable}\n")
    stub.chmod(0o755)
    shell.env |= {"PATH": f"{stub.parent}:{shell.env['PATH']}", "ANTHROPIC_API_KEY": "dummy"}
    with shell.up(*readme_up("--preset")):
        assert shell.run("say", "over ACP").stdout.endswith("over ACP\n")
    with (
        model_api(lambda _: completion("Paris")) as (url, _),
        shell.up(*at(url, readme_up("--model-url"))),
    ):
        assert shell.say("The capital of France?") == "Paris"
    with subprocess.Popen(
        [sys.executable, "-m", "corral.local.agents.a2a_echo", port], env=shell.env
    ) as server:
        try:
            with shell.up(*at(f"http://127.0.0.1:{port}", readme_up("--a2a"))):
                assert shell.say("over A2A") == "over A2A"
        finally:
            server.kill()
