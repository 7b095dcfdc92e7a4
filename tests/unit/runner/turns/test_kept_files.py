"""A removed clone's ignored files return with its conversation's next clone, and with no other."""

import errno
import os
import tarfile
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from corral.core.wire.chats import Chat
from corral.local.servers.wait import until_true
from corral.runner.acp.source import AcpSource
from corral.runner.projects.kept_files import archives, selection, store
from corral.runner.protocol.names import session_id
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from tests.harness.agents.lab import write, write_script
from tests.unit.runner.runner_host import WAIT_S
from tests.unit.runner.turns import test_homes
from tests.unit.runner.turns.test_clones import COMMIT, run_script
from tests.unit.runner.turns.test_homes import message

sandbox = test_homes.sandbox
ci = pytest.mark.suite("ci")
MIB = 1024 * 1024
DAY_S = 86_400
RESULT = "out/result.csv"
SINGLE_RUN = Chat(unprompted=True, one_off=True).encode().encode()


class Shop:
    """A project that ignores `out`, whose agent has room for one clone."""

    def __init__(self, runner):
        self.runner = runner
        self.source = runner.folder / "shop"
        self.kept = runner.channels / "checkouts-scout/.kept"
        self.reply = ""

    async def start(self, checkouts_max=1):
        projects = {"shop": {"path": str(self.source), "copy_ignored": [".env"]}}
        await self.runner.start(
            projects=projects, default_project="shop", checkouts_max=checkouts_max
        )

    async def enter(self, session, **fields):
        """Return the conversation's clone."""
        self.reply = await self.runner.say("show cwd", session=session, **fields)
        return Path(next(line for line in self.reply.splitlines() if line.startswith("/")))

    async def leave_result(self, session, text="42", **fields):
        clone = await self.enter(session, **fields)
        write(clone / RESULT, text)
        return clone

    async def evict_and_return(self, session="night"):
        await self.enter("other")
        return await self.enter(session)

    def list_archived(self):
        names = []
        for path in self.kept.glob("*.tar"):
            with tarfile.open(path) as archive:
                names += archive.getnames()
        return sorted(names)


@pytest.fixture
async def shop(runner, tmp_path):
    write(tmp_path / "shop/.gitignore", "out\n.env\nnode_modules\n")
    write(tmp_path / "shop/.env", "TOKEN=hunter2hunter2\n")
    run_script(f"cd shop && git init -q && git add . && {COMMIT}", tmp_path)
    write_script(tmp_path / "bin/sync")  # the real one waits for every other test
    made = Shop(runner)
    await made.start()
    return made


async def test_ignored_files_return_only_to_their_conversation(shop, runner):
    clone = await shop.leave_result("night")
    write(runner.folder / "private/key", "secret")
    run_script(
        f"""mkdir -p node_modules/lib out/target; touch node_modules/lib/a.js
        touch out/target/CACHEDIR.TAG; echo EDITED=1 >>.env; mkfifo out/pipe
        ln -s {runner.folder}/private out/folder; ln -s {runner.folder}/private/key out/link
        chmod 750 {RESULT}; touch -d @1000 {RESULT}""",
        clone,
    )
    assert not (await shop.enter("other") / "out").exists()
    assert not clone.exists()
    assert shop.list_archived() == [RESULT]

    told = await runner.say("show prompt", session="night")
    assert told.count(f"ignored files are back: {RESULT}.") == 2  # the model and the chat
    assert "Not kept from the earlier clone: out/folder (a link or special file), out/link" in told
    assert "node_modules/ (dependencies or a cache), out/target/ (dep" in told
    status = (clone / RESULT).stat()
    assert (status.st_mode & 0o777, status.st_mtime) == (0o750, 1000)
    assert (clone / RESULT).read_text() == "42"
    assert [path.name for path in (clone / "out").iterdir()] == ["result.csv"]
    assert "EDITED" not in (clone / ".env").read_text()
    assert not list(shop.kept.iterdir())


@ci
async def test_a_vendor_folder_is_left_out_only_if_a_package_manager_filled_it(shop):
    clone = await shop.enter("night")
    results = ["out/ruby/vendor/notes", "out/vendor/prices.csv"]
    packages = ["go/vendor/modules.txt", "php/vendor/autoload.php", "ruby/vendor/bundle/gem"]
    for name in (*results, *(f"out/{name}" for name in packages)):
        write(clone / name, "text")
    await shop.enter("other")
    assert shop.list_archived() == results


@ci
async def test_restoring_overwrites_nothing_and_follows_no_link(shop, runner):
    clone = await shop.leave_result("night")
    for name in ("out/linked/file", "out/file/below", "out/dangling", "out/free"):
        write(clone / name, "kept")
    (runner.folder / "outside").mkdir()
    run_script(
        f"""mkdir out; echo committed >{RESULT}; touch out/file; ln -s ../../../../outside out/up
        ln -s {runner.folder}/outside out/linked; ln -s {runner.folder}/outside/new out/dangling
        git add -f out; {COMMIT}""",
        shop.source,
    )
    await shop.evict_and_return()
    assert (clone / RESULT).read_text() == "committed\n"
    assert not list((runner.folder / "outside").iterdir())
    assert "are back: out/free. Kept for the operator, but not put back: " in shop.reply
    assert shop.reply.count("the new clone has something else in its place") == 4
    assert RESULT in shop.list_archived()


@pytest.mark.parametrize(
    ("name", "is_restored"),
    [
        ("free", True),
        ("file", False),
        ("file/below", False),
        ("linked/file", False),
        ("dangling", False),
        (".git/config", False),
    ],
)
async def test_a_file_is_unpacked_only_into_a_free_place(tmp_path, blockbuster, name, is_restored):
    blockbuster.deactivate()
    old, new, outside = (tmp_path / folder for folder in ("old", "new", "outside"))
    write(old / name, "kept")
    write(new / "file", "committed")
    outside.mkdir()
    (new / "linked").symlink_to(outside)
    (new / "dangling").symlink_to(outside / "new")
    await archives.pack_files(old, [name], tmp_path / "kept.tar")
    unpacked = await archives.unpack_files(tmp_path / "kept.tar", new, [])
    assert (unpacked.names, list(unpacked.left_out)) == (
        ([name], []) if is_restored else ([], [name])
    )
    assert (new / "file").read_text() == "committed"
    assert not list(outside.iterdir())


def fail_for_space(*_):
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


async def test_a_clone_stays_if_its_files_cannot_be_stored(shop, runner, monkeypatch):
    clone = await shop.leave_result("night")
    with monkeypatch.context() as patch:
        patch.setattr(archives, "_add_file", fail_for_space)
        assert "could not be stored" in (await runner.run("hello", session="other")).detail
    assert (clone / RESULT).exists()
    assert not list(shop.kept.iterdir())


@ci
async def test_files_survive_a_full_disk_when_they_are_stored_and_restored(
    shop, runner, monkeypatch
):
    await shop.leave_result("night")
    with monkeypatch.context() as patch:
        patch.setattr(archives, "_add_file", fail_for_space)
        await runner.run("hello", session="other")
    await shop.enter("other")
    with monkeypatch.context() as patch:
        patch.setattr(archives, "_create_file", fail_for_space)
        assert (await runner.run("hello", session="night")).outcome == "start_failed"
    assert not list(runner.channels.glob("checkouts-*/*/.temporary-*"))
    assert (await shop.enter("night") / RESULT).read_text() == "42"


@ci
async def test_odd_names_return_and_stay_out_of_commits(shop, runner):
    clone = await shop.enter("night")
    names = [" lead", "-rf", "a\nb", "*[x]", "trail ", os.fsdecode(b"\xff\xfe"), "ü" * 120]
    names += ["d/" * 150 + "deep", "`@room`"]
    (clone / ".git/info/exclude").write_text("*\n")  # which the next clone lacks
    for name in names:
        write(clone / name, ascii(name))
    run_script("git init -q nested && touch nested/file", clone)
    await shop.evict_and_return()
    assert [(clone / name).read_text() for name in names] == list(map(ascii, names))
    assert "nested/.git/ (a repository)" in shop.reply
    assert await runner.say("sh git status --porcelain; echo clean", session="night") == "clean"


@ci
@pytest.mark.parametrize("excess", [0, 1])
async def test_a_clone_keeps_64_mib_smallest_first(shop, excess):
    clone = await shop.leave_result("night")
    run_script(f"truncate -s {64 * MIB - len('42') + excess} out/a-large", clone)
    await shop.evict_and_return()
    assert (clone / RESULT).exists()
    assert (clone / "out/a-large").exists() == (not excess)
    assert ("out/a-large (over the limit of 64 MiB)" in shop.reply) == bool(excess)


@ci
async def test_the_number_of_files_is_limited(shop, monkeypatch):
    monkeypatch.setattr(selection, "FILES_MAX", 2)
    monkeypatch.setattr(selection, "ENTRIES_MAX", 10)
    clone = await shop.leave_result("night")
    run_script("cd out; touch a b; mkdir many; cd many; touch $(seq 10)", clone)
    await shop.evict_and_return()
    assert f"{RESULT} (over the limit of 2 files), out/many/ (too many files)" in shop.reply
    assert "are back: out/a, out/b." in shop.reply


@ci
@pytest.mark.parametrize("excess", [0, 1])
async def test_at_the_agents_limit_the_oldest_files_make_room(shop, monkeypatch, excess):
    assert store.AGENT_MAX_BYTES == 1024 * MIB
    monkeypatch.setattr(store, "AGENT_MAX_BYTES", 10)
    await shop.leave_result("night", "12345")
    await shop.leave_result("second", "12345" + "6" * excess)
    await shop.leave_result("run", chat=SINGLE_RUN)
    await shop.leave_result("third")
    clone = await shop.enter("night")  # the third's files do not displace those that return
    assert (clone / RESULT).exists() == (not excess)
    assert (f"These are gone: {RESULT}." in shop.reply) == bool(excess)
    assert (await shop.enter("second") / RESULT).exists()


@ci
@pytest.mark.parametrize("excess_s", [-60, 60])
async def test_files_are_kept_for_30_days(shop, excess_s):
    await shop.leave_result("night")
    await shop.enter("other")
    (archive,) = shop.kept.glob("*.tar")
    killed = shop.kept / "killed.partial"
    killed.touch()
    for path in (archive, killed):
        os.utime(path, (0, time.time() - 30 * DAY_S - excess_s))
    await shop.start()
    await until_true(lambda: not killed.exists(), WAIT_S, "the sweep")
    assert archive.exists() == (excess_s < 0)
    assert (await shop.enter("night") / RESULT).exists() == (excess_s < 0)
    assert ("kept for 30 days" in shop.reply) == (excess_s > 0)


@ci
async def test_a_damaged_archive_does_not_stop_its_chat(shop):
    await shop.leave_result("night", "long" * 1000)
    await shop.enter("other")
    os.truncate(next(shop.kept.glob("*.tar")), 1000)
    assert not (await shop.enter("night") / RESULT).exists()
    assert f"damaged: {RESULT}." in shop.reply


@ci
async def test_single_runs_and_ended_pull_requests_make_room_first(shop, runner, monkeypatch):
    follower = SimpleNamespace(is_followed=lambda _, branch: branch == "open")
    judge = AcpSource._is_expendable
    monkeypatch.setattr(
        AcpSource,
        "_is_expendable",
        lambda self, *arguments: judge(
            SimpleNamespace(follower=follower, retention=self.retention), *arguments
        ),
    )
    await shop.start(checkouts_max=5)
    clones = {"chat": await shop.enter("chat")}
    for name in ("open", "ended", "run", "expired"):
        clones[name] = await shop.enter(name, chat=SINGLE_RUN)
    for name in ("open", "ended"):
        fields = {"number": 1, "branch": name}
        Channel(runner.channels, name).write_record(records.FOLLOW_UP, fields, flush=False)
    Channel(runner.channels, "expired").remove_all_records()
    for removed in ("ended", "run", "expired", "chat", "open"):
        await shop.enter(f"after-{removed}")
        assert not clones.pop(removed).exists()
        assert all(clone.exists() for clone in clones.values())


@ci
@pytest.mark.parametrize("has_work", [False, True])
async def test_after_new_the_files_follow_the_clone(shop, runner, has_work):
    """The next conversation takes over only a clone with unfinished work."""
    clone = await shop.leave_result(first := session_id("scout", "a2a", b"first"))
    if has_work:
        (clone / "work").touch()
    successor = {"chat": Chat("room", lineage="first").encode().encode()}
    assert await shop.enter("second", **successor) == clone
    (clone / "work").unlink(missing_ok=True)
    await shop.enter("other")
    assert shop.list_archived() == [RESULT]
    assert not (await shop.enter(first) / RESULT).exists()
    assert (await shop.enter("second", **successor) / RESULT).exists() == has_work


@ci
async def test_files_of_a_submodule_are_kept_for_the_operator(shop, runner):
    submodule = "git -c protocol.file.allow=always submodule -q"
    run_script(f"git clone -q . ../lib; {submodule} add ~/../lib lib; {COMMIT}", shop.source)
    clone = await shop.enter("night")
    run_script(f"{submodule} update --init; mkdir lib/out; touch lib/out/built", clone)
    await shop.evict_and_return()
    assert "not put back: lib/out/built (in a submodule)" in shop.reply
    assert shop.list_archived() == ["lib/out/built"]
    run_script(f"{submodule} update --init", clone)


@ci
async def test_no_sandbox_sees_the_files_and_they_stay_in_their_home(sandbox, shop, runner):
    write_result = f"sh mkdir -p out; echo 42 >{RESULT}; ls {shop.kept} || echo hidden"
    await runner.say(write_result, **message("bob"))
    assert "hidden" in await runner.say(write_result, **message("eve"))
    assert shop.list_archived() == [RESULT]
    assert "42" in await runner.say(f"sh cat {RESULT}", **message("bob"))
    joined = message("eve", "bob", room="eve")
    assert "result" not in await runner.say("sh ls -R", **joined)
