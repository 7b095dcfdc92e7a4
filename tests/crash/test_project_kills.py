"""SIGKILL while a project is chosen: no agent starts in half a clone, and the choice stays."""

import shutil

import pytest

from corral.local.stack.cowboy import RUNNER
from tests.contract.agents import AgentChannel, create_repository, git, house_with, lines, scripted
from tests.crash.test_acp_kills import assert_one_reply_each, in_turn
from tests.harness.agents.lab import write_script
from tests.harness.armed import alive
from tests.harness.inbound.boundaries import FETCHED, HANDED_OVER, KEPT_FILES, MOVES, PROJECTS

COUNT = "ls -A ../../checkouts-*/* | grep -c 'shop\\|temporary'"
INSPECT = f"sh cat report.md; git status --porcelain; {COUNT}"


async def test_the_runner_dies_at_every_point(tmp_path):
    projects = {"shop": create_repository(tmp_path / "shop", report="whole\n")}
    runner = scripted(tmp_path, projects=projects)
    async with house_with(runner, {RUNNER: in_turn(PROJECTS)}) as house:
        await house.start()
        chat = AgentChannel(house)
        for where in (b"in no project", b"in no project", b"works on **shop**"):
            assert (await chat.say("!project shop hello")).outcome == "interrupted"
            assert where in (await chat.say("!project")).content
        assert (await chat.say(INSPECT)).content == b"whole\n1"
        assert sorted(house.kills()) == sorted(PROJECTS)
        await assert_one_reply_each(house)


async def test_the_runner_dies_after_the_fetch_and_after_the_copy(tmp_path):
    source = tmp_path / "shop"
    create_repository(tmp_path / "remote", report="old\n")
    git(tmp_path, "clone", "remote", "shop")
    create_repository(tmp_path / "remote", report="merged\n")
    (source / ".git/info/exclude").write_text(".env")
    (source / ".env").write_text("TOKEN=hunter2hunter2")
    before = git(source, "for-each-ref")
    projects = {"shop": {"path": str(source), "copy_ignored": [".env"]}}
    runner = scripted(tmp_path, projects=projects, default_project="shop")
    points = [FETCHED, "runner.acp.cloned"]
    async with house_with(runner, {RUNNER: in_turn(points)}) as house:
        await house.start()
        chat = AgentChannel(house)
        for _ in points:
            assert (await chat.say("hello")).outcome == "interrupted"
        assert (await chat.say(f"{INSPECT}; cat .env")).content.endswith(b"merged\n1\n[redacted]")
        assert sorted(house.kills()) == sorted(points)
        await assert_one_reply_each(house)
    assert git(source, "for-each-ref") == before


async def test_the_runner_dies_during_a_hand_over(tmp_path):
    projects = {"shop": create_repository(tmp_path / "shop", report="whole\n")}
    runner = scripted(tmp_path, projects=projects)
    async with house_with(runner, {RUNNER: in_turn([HANDED_OVER])}) as house:
        await house.start()
        first = AgentChannel(house)
        await first.say("!project shop write report.md changed")
        second = AgentChannel(house, lineage=first.channel)
        assert (await second.say("hello")).outcome == "interrupted"
        reply = (await second.say("sh cat report.md")).content
        assert b"keeps the previous one's clone" in reply
        assert reply.endswith(b"changed")
        assert list(house.kills()) == [HANDED_OVER]
        await assert_one_reply_each(house)


@pytest.mark.parametrize("point", [*KEPT_FILES, "runner.acp.cloned"])
async def test_the_runner_dies_while_ignored_files_are_kept_or_put_back(tmp_path, point):
    projects = {"shop": create_repository(tmp_path / "shop", report="whole\n")}
    (tmp_path / "shop/.git/info/exclude").write_text("out")
    runner = scripted(tmp_path, projects=projects, default_project="shop", checkouts_max=1)
    nth = 3 if point == "runner.acp.cloned" else 1  # after each chat's first clone
    async with house_with(runner, {RUNNER: {0: (f"{point}:{nth}=self",)}}) as house:
        await house.start()
        night = AgentChannel(house)
        other = AgentChannel(house)
        await night.say("sh mkdir out; echo 42 >out/result.csv")
        outcomes = [(await other.say("hello")).outcome, (await night.say("hello")).outcome]
        assert outcomes.count("interrupted") == 1
        for _ in range(2):
            assert (await night.say("sh cat out/result.csv")).content.splitlines().count(b"42") == 1
            assert b"result" not in (await other.say("sh ls -R")).content
        assert list(house.kills()) == [point]
        await assert_one_reply_each(house)


@pytest.mark.parametrize("point", MOVES)
async def test_the_runner_dies_while_a_clone_moves_to_its_new_base(tmp_path, point):
    source = tmp_path / "shop"
    projects = {"shop": create_repository(source, report="old\n")}
    runner = scripted(tmp_path, projects=projects, default_project="shop")
    commit = "git -c user.name=Ada -c user.email=ada@example.org commit -qam Work"
    async with house_with(runner, {RUNNER: in_turn([point])}) as house:
        await house.start()
        chat = AgentChannel(house)
        await chat.say(f"sh echo work >report.md; {commit}; git push -q origin HEAD")
        create_repository(source, report="work\n")
        create_repository(source, report="later\n")
        assert (await chat.say("/clear hello")).outcome == "interrupted"
        reply = (await chat.say(f"{INSPECT}; git push -q && echo pushed")).content
        assert reply.count(b"The clone now continues from") == 1
        assert b"later\n1\npushed" in reply
        assert b"merged" not in (await chat.say("hello")).content
        assert list(house.kills()) == [point]
        await assert_one_reply_each(house)


@pytest.mark.parametrize("end", ["kill", "cancel"])
async def test_git_is_stopped_halfway_through_a_clone(tmp_path, end):
    """The first `git clone` loses a file of its result, and then hangs in a child process."""
    real, pids = shutil.which("git"), tmp_path / "git-pids"
    write_script(
        tmp_path / "bin/git",
        f'[[ $1 != clone || -e {pids} ]] && exec {real} "$@"',
        f'{real} "$@" && rm "${{@: -1}}/HEAD"',
        f"tail -f /dev/null & echo $! > {pids}; wait",
    )
    runner = scripted(
        tmp_path,
        projects={"shop": create_repository(tmp_path / "shop", report="whole\n")},
        environment={"PATH": f"{tmp_path}/bin:/usr/bin:/bin"},
    )
    async with house_with(runner, on_interrupt="resume") as house:
        await house.start()
        chat = AgentChannel(house)
        entry = await chat.send(f"!project shop {INSPECT}")
        (pid,) = await house.until(lambda: lines(pids), "the clone")
        if end == "kill":
            await house.slay(RUNNER)
            await house.start(RUNNER)
        else:
            await chat.say(None, kind="cancel", cancels=entry)
            assert (await chat.reply(entry)).outcome == "cancelled"
            entry = await chat.send(f"!project shop {INSPECT}")
        assert (await chat.reply(entry)).content.endswith(b"\n\nwhole\n1")
        await house.until(lambda: not alive(int(pid)), "git's child to die")
