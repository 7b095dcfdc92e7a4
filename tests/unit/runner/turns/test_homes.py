"""People who share an isolated agent share neither its home nor its working directory."""

import shutil
from unittest.mock import AsyncMock, Mock

import pytest

from corral.core.clock import wall_ms
from corral.core.errors import UsageError
from corral.core.wire.attachments import Attachment, encode
from corral.core.wire.chats import Chat, digest_user
from corral.cowboy.daemon.post_handlers import PostHandlers
from corral.gateway.domain import scope_chat
from corral.local.servers.wait import until_true
from corral.runner.acp import retention
from corral.runner.homes.choice import choose_home
from corral.runner.network import apis
from corral.runner.network.plan import NetworkPlan
from corral.runner.protocol import late
from corral.runner.protocol.messages import CHANNEL_BUSY, Clones, Finished, Forget, Go, ListClones
from corral.runner.protocol.names import session_id
from corral.runner.sandbox.confinement import HomesPlan, Sandbox, SandboxPlan
from corral.runner.storage.directories import Channel
from tests.harness.agents.lab import write, write_script
from tests.suites import sample_cases
from tests.unit.runner.runner_host import WAIT_S, prepare_request
from tests.unit.runner.turns.test_clones import COMMIT, run_script

SHELL = {"kind": "exec", "command": ["sh"]}


def message(sender, *others, room=None, session=None, via="bridge", **fields):
    room = sender if room is None else room
    people = tuple(map(digest_user, (sender, *others)))
    chat = scope_chat(via, Chat("place", room=room, people=people, **fields))
    return {"sender": sender.encode(), "session": session or room, "chat": chat.encode().encode()}


def choose(fields, stored="", inherited=""):
    plan = HomesPlan(folder=None, owner="ada", client="bridge", agents=("echo",))
    return choose_home(plan, prepare_request("turn", **fields), stored, inherited)


@pytest.fixture
def sandbox(runner, tmp_path):
    for name in ("work/file", "owner/file", "all/common/.ssh/key", "all/common/.config/git/config"):
        write(tmp_path / name, "")
    homes = HomesPlan(
        folder=tmp_path / "all",
        owner="ada",
        post_key=tmp_path / late.POST_KEY_FILE,
        client="bridge",
        earlier=(tmp_path, tmp_path / "earlier"),
        scripts={"./agent": tmp_path / "work/agent"},
    )
    places = {"user_home": tmp_path, "workplaces": [tmp_path / "work"]}
    runner.sandbox = Sandbox(SandboxPlan(home=tmp_path / "owner", homes=homes, **places))
    return runner.sandbox


def test_a_person_a_room_and_a_webhook_each_have_one_home():
    groups = [
        [message("ada"), message("ada", "echo", room="trial"), message("ada", one_off=True)],
        [message("bob"), message("bob", room="second")],
        [message("ada", via="other", client="bridge")],
        [message("ada", "bob", room="team"), message("bob", "ada", room="team", session="thread")],
        [message("ada", webhook="ci"), message("bob", webhook="ci")],
        [message("ada", webhook="alerts")],
        [message("ada", room="", session="unsure")],
        [message("ada", room="", session="also unsure")],
    ]
    homes = [{choose(fields) for fields in group} for group in groups]
    assert homes[0] == {"owner"}
    assert sum(map(len, homes)) == len(set().union(*homes)) == len(groups)


@pytest.mark.parametrize("person", ["ada", "bob"])
def test_only_another_person_changes_a_choice(person):
    own = choose(message(person))
    assert choose(message(person, room="", group=True), own) == own
    assert choose(message("eve", room=""), own).startswith("conversation")
    assert choose(message(person) | {"sender": b"eve"}, own).startswith("room")
    assert choose(message("eve", room=person), own).startswith("room")
    room = choose(message(person, "eve"), own)
    assert room.startswith("room")
    assert choose(message(person), room) == choose(message(person), inherited=room) == room


async def test_a_program_sees_only_its_own_files_and_the_key(runner, sandbox, tmp_path):
    write_script(tmp_path / "work/shell", 'exec sh "$@"')
    write(tmp_path / "work/agent", "exec sh")
    command = [str(tmp_path / "work/shell"), "./agent"]
    await runner.start(kind="exec", command=command, directory=tmp_path / "work")
    for name in ("ada", "bob", "eve"):
        script = f"echo PLANT-{name} | tee ~/word >word; grep -rhs ^PLANT {tmp_path}; true"
        assert (await runner.say(script, **message(name))).split() == [f"PLANT-{name}"] * 2
    assert (tmp_path / "work/word").read_text() == "PLANT-ada\n"
    script = "rm ~/.ssh/key ~/.config/git/config 2>&1; true"
    assert (await runner.say(script, **message("bob"))).count("Read-only") == 2


async def test_a_chat_leaves_its_home_when_somebody_joins(runner, sandbox, tmp_path):
    await runner.start(working_directory=str(tmp_path / "work"))
    assert await runner.say("sh echo secret | tee ~/word word", **message("ada")) == "secret"
    joined = message("bob", "ada", room="ada")
    assert (await runner.prepare("hello", **joined)).reason == CHANNEL_BUSY
    await runner._starter._acp_sources["a2a"].roster.wait_for_closing()
    reply = await runner.say("sh cat ~/word word 2>&1", **joined)
    assert reply.count("No such file") == 2
    assert "moved to another home" in reply


@pytest.mark.parametrize("has_moved", sample_cases([False, True], every=2))
async def test_a_waiting_retry_ends_when_its_chat_moves(runner, sandbox, has_moved):
    await runner.start(auto_continue=True)
    await runner.run("error 529", **message("bob"))
    if has_moved:
        await runner.say("!mode", **message("bob", "eve"))
    retry = message("bob", "eve", start_by_ms=wall_ms() + 60_000)
    result = await runner.run("push", **retry)
    assert result.outcome == "failed"
    reply = result.reply.decode()
    assert reply.startswith("I did not continue your request, because this conversation has moved")


@pytest.mark.parametrize("is_retry", sample_cases([True, False], every=2))
async def test_the_note_of_a_move_survives_a_kill(runner, sandbox, tmp_path, is_retry):
    await runner.start(auto_continue=True)
    await runner.run("error 529", **message("bob"))
    prepared = await runner.prepare("touch begun\nawait-cancel", **message("bob", "eve"))
    runner.table.handle(Go(prepared.turn, 1))
    await until_true(lambda: list(tmp_path.rglob("begun")), WAIT_S, "the prompt")
    runner.channels = shutil.copytree(runner.channels, tmp_path / "after-kill")
    await runner.start(auto_continue=True)
    fields = message("bob", "eve", start_by_ms=wall_ms() + 60_000 if is_retry else 0)
    reply = await runner.say("push", **fields)
    assert reply.count("moved to another home") == 1
    assert reply.endswith("push")
    assert await runner.say("again", **fields) == "again"


async def test_notes_survive_a_kill_until_their_reply_is_committed(runner, sandbox, tmp_path):
    await runner.start()
    await runner.run("error 529", **message("bob"))
    prepared = await runner.prepare("push", **message("bob", "eve"))
    runner.table.handle(Go(prepared.turn, 1))
    await runner.wait_for(Finished)
    uncommitted = shutil.copytree(runner.channels, tmp_path / "after-kill")
    runner.table.handle(Forget(prepared.turn, 1))
    await runner.start()
    assert await runner.say("again", **message("bob", "eve")) == "again"
    runner.channels = uncommitted
    await runner.start()
    assert "moved to another home" in await runner.say("push", **message("bob", "eve"))


@pytest.mark.parametrize(
    "origin", sample_cases(["earlier", "."], every=2)
)  # the second is the user's own home
async def test_a_conversation_takes_along_only_its_session(origin, runner, sandbox, tmp_path):
    for name in ("projects/a/aaaaaaaa.jsonl", "projects/a/bbbbbbbb.jsonl", "settings.json"):
        write(tmp_path / origin / ".claude" / name, "{}")
    write(Channel(runner.channels, "bob").locate_record("session"), "bbbbbbbb")
    private = {"earlier": [{"session_id": "aaaaaaaa"}]}  # from before the second person came
    write(Channel(runner.channels, "bob").locate_record("handoff"), private)
    await runner.start(**SHELL)
    found = await runner.say("find ~/.claude -type f -printf %f", **message("bob", "eve"))
    assert found == "bbbbbbbb.jsonl"


async def test_a_login_serves_only_the_owner(runner, sandbox, tmp_path):
    write(tmp_path / "owner/.claude/.credentials.json", "{}")
    await runner.start(**SHELL)
    assert await runner.say("printf yes", **message("ada")) == "yes"
    assert "pass an API key" in (await runner.prepare("printf yes", **message("bob"))).reason
    await runner.start(**SHELL, environment={"ANTHROPIC_API_KEY": "a-dummy-key"})
    assert await runner.say("printf yes", **message("bob")) == "yes"

    write(tmp_path / "owner.login", "")
    network = NetworkPlan(records=tmp_path / "owner", provider="anthropic")
    owners = Sandbox(SandboxPlan(**vars(sandbox.plan) | {"network": network}))
    assert apis.find_reach(owners.plan.network, ["sh"], {}).allowed
    assert not apis.find_reach(owners.replace_home(tmp_path).plan.network, ["sh"], {}).allowed


async def test_git_in_a_clone_has_nobodys_home(runner, sandbox, tmp_path):
    await runner.start(projects={"shop": {"path": str(tmp_path / "work")}})
    clone = runner.channels / "checkouts-scout/a2a/shop-earlier"
    script = f"""git init -q {clone}; cd {clone}; echo one >file; git add file; touch -d @1 file
        git config filter.own.clean '(ls {tmp_path}/owner; touch ~/planted) >seen 2>&1; cat'
        echo '* filter=own' >.gitattributes"""
    run_script(script, tmp_path)
    runner.table.handle(ListClones())
    await runner.wait_for(Clones)
    assert "No such file" in (clone / "seen").read_text()
    assert "Read-only" in (clone / "seen").read_text()


@pytest.mark.suite("full")
async def test_a_removal_asks_the_remote_from_the_clones_own_home(runner, sandbox, tmp_path):
    run_script(f"git init -q shop; cd shop; {COMMIT}", tmp_path)
    write_script(tmp_path / "bin/sync", "true")
    projects = {"shop": {"path": str(tmp_path / "shop")}}
    await runner.start(projects=projects, default_project="shop", checkouts_max=1)
    push = "git init -q --bare ~/own; git remote set-url origin ~/own; git push -q origin HEAD"
    await runner.say(f"sh {COMMIT}; {push}", **message("bob"))
    assert await runner.say("sh echo cloned", **message("ada")) == "cloned"


async def test_a_transcriber_has_its_speakers_home(runner, sandbox, tmp_path):
    note = encode([Attachment("base64", b"sound", "note.ogg", "audio/ogg")])
    transcriber = ["sh", "-c", "echo words | tee ~/heard heard"]
    await runner.start(kind="exec", command=["cat"], transcriber=transcriber)
    await runner.run("", attachments=note, **message("bob"))
    assert len(list(tmp_path.glob("all/person-*/*/heard"))) == 2


async def test_only_a_one_offs_own_home_ends_with_it(runner, sandbox, tmp_path, clock):
    await runner.start(**SHELL)
    await runner.say("pwd", **message("bob", room="", session="once", one_off=True))
    await runner.say("pwd", **message("bob", webhook="ci", one_off=True))
    assert list(tmp_path.glob("all/conversation-*"))
    await runner.stop()
    clock.advance(retention.RETENTION_S - 3600)
    await runner.start(**SHELL)
    await clock.wait_for_timer(retention)  # so the first sweep is over
    assert list(tmp_path.glob("all/conversation-*"))
    await runner.stop()
    clock.advance(3600)
    await runner.start(**SHELL)
    await until_true(lambda: not list(runner.channels.glob("*.home")), WAIT_S, "a sweep")
    assert {path.name[:7] for path in tmp_path.glob("all/*")} == {"common", "webhook"}


async def test_a_post_needs_its_conversations_proof(runner, sandbox, tmp_path):
    write(tmp_path / late.POST_KEY_FILE, "key")
    await runner.start(**SHELL)
    bob = message("bob", session=session_id("scout", "a2a", b"bob"))
    proof = await runner.say("printf $CORRAL_POST_PROOF", **bob)
    daemon = Mock(agent="scout", settings=Mock(runtime_path=lambda _: tmp_path))
    engine = AsyncMock(config=Mock(late_output=False))
    engine.name = "a2a"
    handlers = PostHandlers(daemon, Mock(find_engine=lambda _: (engine, "turn")))
    for channel, error in ((b"ada", "only to its own"), (b"bob", "does not accept posts")):
        engine.find_turn.return_value = late.Route(channel=channel)
        with pytest.raises(UsageError, match=error):
            await handlers.post({"turn_id": "turn", "proof": proof})


async def test_a_record_that_names_no_home_refuses_the_request(runner, sandbox):
    await runner.start(**SHELL)
    channel = Channel(runner.channels, "bob")
    channel.create()
    for record in ("home", "group-home"):
        channel.locate_record(record).write_text('{"name": "../owner"}')
        assert f".{record} is damaged" in (await runner.prepare("true", **message("bob"))).reason
        channel.remove_records(record)
