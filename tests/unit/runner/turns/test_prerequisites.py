"""An agent never runs in another folder or without its secrets, and continues when they return."""

import os

import pytest

from corral.core.system import mounts
from corral.runner.protocol.report import FILE_NAME, read_report
from tests.suites import sample_cases
from tests.unit.runner.runner_host import shell


async def test_a_program_runs_only_in_its_folder(runner, tmp_path):
    folder = tmp_path / "shop"
    await runner.start(kind="exec", command=shell("pwd -P"), directory=folder)
    for new_name in ("old", "older"):
        assert "working directory is missing" in (await runner.prepare("")).reason
        assert runner.list_missing() == ["folder"]
        folder.mkdir()
        assert await runner.say("") == f"{folder}\n"
        assert runner.list_missing() == []
        folder.rename(tmp_path / new_name)


async def test_a_mount_point_is_missing_until_its_disk_arrives(runner, tmp_path, monkeypatch):
    folder = tmp_path / "my disk"
    folder.mkdir()
    for name in ("FSTAB", "MOUNTS"):
        monkeypatch.setattr(mounts, name, tmp_path / name)
    line = f"/dev/sdb1 {tmp_path}/my\\040disk ext4 nofail 0 0\n"
    mounts.FSTAB.write_text(line)
    mounts.MOUNTS.touch()
    await runner.start(working_directory=str(folder))
    assert "working directory is missing" in (await runner.run("hello")).detail
    assert runner.list_missing() == ["folder"]
    mounts.MOUNTS.write_text(line)
    assert await runner.say("hello") == "hello"


@pytest.mark.parametrize("missing", sample_cases(["folder", "project shop"], every=2))
async def test_a_warm_agent_does_not_follow_its_renamed_folder(runner, tmp_path, missing):
    folder = tmp_path / "shop"
    folder.mkdir()
    if missing == "folder":
        await runner.start(working_directory=str(folder))
    else:
        projects = {"shop": {"path": str(folder), "checkout": "shared"}}
        await runner.start(projects=projects, default_project="shop")
    session = await runner.say("show sessionId")
    folder.rename(tmp_path / "old")
    assert (await runner.run("sh pwd -P")).outcome == "start_failed"
    assert runner.list_missing() == [missing]
    folder.mkdir()
    assert await runner.say("show sessionId") == session
    folder.rename(tmp_path / "older")
    folder.mkdir()
    assert await runner.say("sh pwd -P") == str(folder)


@pytest.mark.parametrize("kind", ["exec", "acp"])
async def test_an_agent_gets_the_current_secret_file_or_does_not_run(runner, tmp_path, kind):
    file = tmp_path / "keys.env"
    script = "echo $NUMBER $API_KEY"
    settings = {"command": shell(script), "redact_secrets": True} if kind == "exec" else {}
    await runner.start(kind=kind, env_files=[file], **settings)
    for number in "12":
        assert "secret file" in (await runner.prepare("hello")).reason
        assert runner.list_missing() == ["variables"]
        file.write_text(f"NUMBER={number}\nAPI_KEY=dummy-key-{number}-0123456789\n")
        assert (await runner.say(f"sh {script}")).split() == [number, "[redacted]"]
        file.unlink()


@pytest.mark.suite("ci")
async def test_an_mcp_server_returns_with_its_secret(runner, tmp_path):
    file = tmp_path / "token"
    await runner.start(mcp_servers={"shop": {"command": "cat", "env_files": {"KEY": str(file)}}})
    assert "shop is not available" in await runner.say("hello")
    assert runner.list_missing() == ["secret token"]
    file.write_text("dummy")
    assert "'shop'" in await runner.say("show mcpServers")


async def test_programs_and_repositories_are_missed_without_a_request(runner, tmp_path):
    projects = {"shop": {"path": str(tmp_path)}}
    await runner.start(command=["adapter"], transcriber=["hear"], projects=projects)
    assert runner.list_missing() == ["program adapter", "program hear", "project shop"]
    for name in ("bin", ".git"):
        (tmp_path / name).mkdir()
    for name in ("adapter", "hear"):
        (tmp_path / "bin" / name).symlink_to("/bin/cat")
    assert runner.list_missing() == []


@pytest.mark.parametrize("create", [os.mkfifo, os.mkdir, lambda path: path.write_text("[")])
def test_a_damaged_report_is_ignored(tmp_path, create):
    create(tmp_path / FILE_NAME)
    assert read_report(tmp_path / "runner.sock").faults == []
