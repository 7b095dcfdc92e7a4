"""One run of a project's check, in a real sandbox."""

import asyncio
import fcntl
import os
import shutil
import socket
from dataclasses import replace
from pathlib import Path

import pytest

from corral.local.servers.wait import until_true
from corral.runner.checks.outcomes import OUTPUT_MAX_BYTES, CheckState
from corral.runner.checks.output import KEPT_BYTES, OutputTail
from corral.runner.checks.runs import FILLED_DISK
from corral.runner.forge.setup import tokens
from corral.runner.network.plan import ForgePlan
from corral.runner.replies.redaction import Secrets
from corral.runner.supervision import processes
from tests.harness import conda
from tests.harness.agents.lab import write, write_script
from tests.harness.forge.hosting import LargeFiles
from tests.harness.forge.mocks import GitHubMock
from tests.unit.runner.checks.check_bench import CheckBench
from tests.unit.runner.checks.forge_repository import run_git

KEY = "sk-ant-api03-Zq81mNv02LpQx7TbR4wYc9Kd"
# A daemon outside the command's session, which holds a lock in the home for as long as it lives.
DAEMON = "exec 9>~/lock; flock 9; (setsid env -i sleep 9999 &); exec 9>&-"


@pytest.fixture
def blockbuster():
    """The runner has no threads, and so writes its files on the loop."""


@pytest.fixture
def bench(tmp_path):
    return CheckBench(tmp_path)


def assert_nothing_is_left(bench):
    with (bench.homes.folder / "owner/check/lock").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    for folder in ("clones", "runs", "coder.tmp"):
        assert not list((bench.state / folder).iterdir())


async def start_hanging(bench, runner):
    """Return the run's task once its command has printed something."""
    has_printed = asyncio.Event()
    runner.show = lambda _: has_printed.set()
    task = asyncio.create_task(bench.run(runner))
    await has_printed.wait()
    return task


async def test_a_check_has_the_agents_tools_and_none_of_its_accounts(bench, tmp_path):
    secret_files = [
        bench.user_home / ".ssh/id_ed25519",
        bench.user_home / ".claude/.credentials.json",
        bench.homes.common / ".ssh/id_ed25519",
        bench.sandbox.home / ".claude/.credentials.json",
        bench.homes.folder / "person-1/check/cached",
    ]
    shared = tmp_path / "shared"
    controls = [shared / "tool", bench.user_home / ".claude/CLAUDE.md"]
    for file in (*secret_files, *controls):
        write(file, f"content of {file}\n")
    bench.widen(
        readable=(bench.user_home / ".ssh", bench.user_home / ".claude"), writable=(shared,)
    )
    bench.variables |= {"ANTHROPIC_API_KEY": KEY, "COPY": f"x {KEY}", "SHOP_MODE": "test"}
    bench.variables |= {"CLAUDE_CODE_OAUTH_TOKEN": "a-login", "UV_CACHE_DIR": f"{shared}/uv"}
    objects = bench.original / ".git/objects"

    result = await bench.check(f"""cat {" ".join(map(str, secret_files + controls))} ~/.ssh/*
        cat /proc/[0-9]*/environ >~/variables; touch {shared}/new {objects}/new
        cat /proc/self/oom_score_adj; nice""")

    read = [line for line in result.output.splitlines() if line.startswith("content of")]
    assert read == [f"content of {file}" for file in controls]
    variables = (bench.homes.folder / "owner/check/variables").read_text()
    assert "SHOP_MODE=test" in variables
    for text in (KEY, "a-login", "ANTHROPIC", "UV_CACHE_DIR"):
        assert text not in variables
    assert result.output.count("Read-only file system") == 2
    *_, oom_score, niceness = result.output.split()
    assert oom_score == "1000"
    assert int(niceness) >= 10


@pytest.mark.suite("ci")
async def test_a_check_sees_one_commit_with_the_copied_files_and_the_script(bench):
    write(bench.original / "forgotten", "")
    write(bench.original / ".env", "DB_PASSWORD=correct-horse-42\n")
    write(bench.original / "env.sh", "export MODE=sourced")
    later = bench.commit({"forgotten": ""})
    settings = {"copy_ignored": [".env"], "environment_script": "env.sh"}
    command = "echo $MODE; cat .env; git status --short; cat forgotten"

    failed = await bench.check(command, **settings)
    passed = await bench.check(command, later, **settings)

    assert (failed.state, failed.reason) == (CheckState.FAILED, "exit status 1")
    assert failed.output.endswith("cat: forgotten: No such file or directory")
    assert (passed.state, passed.output) == (CheckState.PASSED, "sourced\n[redacted]")


@pytest.mark.suite("ci")
async def test_only_the_home_is_kept_and_each_person_has_their_own(bench):
    command = "ls . ~; touch built ~/cached; chmod 0 . ~"
    runs = [await bench.check(command, home=home) for home in ("owner", "owner", "person-1")]
    assert ["cached" in run.output for run in runs] == [False, True, False]
    assert not any("built" in run.output for run in runs)


@pytest.mark.suite("ci")
async def test_a_failed_script_runs_no_command(bench):
    write(bench.original / "env.sh", "echo no compiler; false")
    result = await bench.check("echo ran", environment_script="env.sh")
    assert (result.state, result.output) == (CheckState.NOT_RUN, "no compiler")
    assert result.reason == "the environment script failed with exit status 1"


@pytest.mark.suite("ci")
async def test_an_allowed_server_is_reached_and_a_refused_host_is_named(bench):
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        command = f"git ls-remote https://no.test; echo >/dev/tcp/127.0.0.1/{port}"
        assert (await bench.check(command)).state is CheckState.FAILED
        bench.widen(network=replace(bench.sandbox.network, hosts=(f"localhost:{port}",)))
        result = await bench.check(command)
    assert (result.state, result.refused_hosts) == (CheckState.PASSED, ("no.test",))


@pytest.mark.suite("ci")
async def test_a_check_that_hangs_is_not_run_and_leaves_nothing(bench, clock):
    task = await start_hanging(bench, bench.start_runner(f"{DAEMON}; echo begun; sleep 9999"))
    clock.advance(1800)
    result = await task
    assert (result.state, result.output) == (CheckState.NOT_RUN, "begun")
    assert result.reason == "it did not finish within 30 minutes"
    assert_nothing_is_left(bench)


@pytest.mark.suite("ci")
async def test_a_cancelled_check_leaves_nothing_even_if_it_is_cancelled_again(bench):
    task = await start_hanging(bench, bench.start_runner(f"{DAEMON}; echo begun; sleep 9999"))
    while task.cancel():  # noqa: ASYNC110  a cancel at every step
        await asyncio.sleep(0)
    assert task.cancelled()
    assert_nothing_is_left(bench)


@pytest.mark.suite("full")
async def test_a_daemon_and_a_gigabyte_of_output_leave_a_short_result(bench):
    result = await bench.check(f"{DAEMON}; head -c 1G /dev/zero; printf '\\n\\033[32mdone'")
    assert result.state is CheckState.PASSED
    assert result.output.endswith("\ndone")
    assert len(result.output.encode()) <= OUTPUT_MAX_BYTES
    assert_nothing_is_left(bench)


@pytest.mark.suite("ci")
@pytest.mark.parametrize("is_checkout", [True, False])
async def test_a_check_that_the_disks_watch_stops_is_not_run(bench, tmp_path, is_checkout):
    if is_checkout:
        write_script(tmp_path / "bin/git", "exec sleep 9999")
        bench.variables["PATH"] = f"{tmp_path}/bin:{bench.variables['PATH']}"
        bench.widen(readable=(tmp_path / "bin",))
    runner = bench.start_runner("touch ~/large; sleep 9999")
    task = asyncio.create_task(bench.run(runner))

    def is_writing():
        running = [one for work in runner.list_work() for one in work.list_processes()]
        return any("9999" in processes.read_arguments(one.pid) for one in running)

    await until_true(is_writing, 60, "the writer")
    runner.list_work()[0].stop("")
    result = await task
    assert (result.state, result.reason) == (CheckState.NOT_RUN, FILLED_DISK)
    assert not (bench.homes.folder / "owner/check").exists()


@pytest.fixture
def lfs_bench(bench, monkeypatch):
    """The original keeps the files `assets/*.bin` in Git LFS."""
    conda.add_git_lfs(monkeypatch)
    bench.variables["PATH"] = os.environ["PATH"]
    bench.widen(readable=(Path(shutil.which("git-lfs")),))
    run_git(bench.original, "lfs", "install", "--local")
    (bench.original / "assets").mkdir()
    bench.commit({"assets/.gitattributes": "*.bin filter=lfs diff=lfs merge=lfs -text\n"})
    return bench


@pytest.mark.suite("full")
async def test_a_check_gets_its_commits_large_files_and_no_unpublished_one(lfs_bench):
    commit = lfs_bench.commit({"assets/model.bin": "weights\n"})
    lfs_bench.commit({"assets/draft.bin": "unpublished\n"})
    command = "git status --short; cat assets/*.bin .git/lfs/objects/*/*/*"
    result = await lfs_bench.check(command, commit, "person-1")
    assert (result.state, result.output) == (CheckState.PASSED, "weights\nweights")


@pytest.mark.suite("full")
async def test_a_large_file_that_the_original_lacks_is_downloaded(lfs_bench, tmp_path):
    with GitHubMock(tmp_path / "forge") as mock, GitHubMock(tmp_path / "storage") as storage:
        files = LargeFiles(mock, storage)
        lfs_bench.commit({"assets/old.bin": "older "})
        commit = lfs_bench.commit({"assets/new.bin": files.format_pointer("newer")})
        runner = lfs_bench.start_runner("git status --short; cat assets/old.bin assets/new.bin")
        forge = ForgePlan(kind="github", url=mock.url, repository="acme/shop", variable="TOKEN")
        routes = tokens.build_routes({"shop": forge}, {"TOKEN": mock.token})
        runner.plan = replace(runner.plan, forges=routes)
        result = await lfs_bench.run(runner, commit)
        assert (result.state, result.output) == (CheckState.PASSED, "older newer")

        unknown = LargeFiles(storage, storage).format_pointer("never uploaded")
        commit = lfs_bench.commit({"assets/lost.bin": unknown})
        assert (await lfs_bench.run(runner, commit)).state is CheckState.NOT_RUN


@pytest.mark.suite("ci")
async def test_a_commit_that_is_missing_is_not_run(bench):
    result = await bench.check("true", "0" * 40)
    assert (result.state, result.reason) == ("not_run", "git could not check the commit out")
    assert result.is_transient


@pytest.mark.suite("ci")
async def test_the_digest_follows_the_command_the_script_and_the_copied_files(bench):
    async def digest(command="true"):
        runner = bench.start_runner(command, copy_ignored=[".env"], environment_script="env.sh")
        return await runner.digest_inputs("shop")

    digests = [await digest(), await digest("false")]
    for name, text in ((".env", "A=1"), (".env", "A=2"), ("env.sh", ":")):
        write(bench.original / name, text)
        digests.append(await digest())
    os.utime(bench.original / ".env")
    run_git(bench.original, "commit", "--allow-empty", "-qm", "Later")
    assert len(set(digests)) == len(digests)
    assert await digest() == digests[-1]


def test_a_failure_runs_again_with_another_variable_but_not_with_another_model_key(bench):
    def digest(**variables):
        bench.variables |= variables
        return bench.start_runner("true").digest_limits("shop")

    assert digest() == digest(ANTHROPIC_API_KEY=KEY) == digest(SSH_AUTH_SOCK="/run/new")
    assert len({digest(), digest(PATH="/opt/go/bin:/usr/bin"), digest(NPM_TOKEN="new")}) == 3


@pytest.mark.parametrize("padding", range(KEPT_BYTES - 44, KEPT_BYTES, 20))
def test_no_part_of_a_secret_survives_a_cut_or_a_colour(padding):
    tail = OutputTail()
    tail.add(f"start {KEY[:20]}\x1b[1m{KEY[20:]}".encode())
    tail.add(b"\x1b[0m" * (padding // 4))
    assert KEY[-4:] not in tail.redact(Secrets({"ANTHROPIC_API_KEY": KEY}))
