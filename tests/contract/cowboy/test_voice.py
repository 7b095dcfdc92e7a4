"""Voice notes through a real daemon and runner. A note's "audio" is the transcriber's script."""

import base64
import json

import pytest
import pytest_asyncio

from corral.local.stack.cowboy import DAEMON, RUNNER
from corral.overview.lines import format_cowboy
from tests.contract.agents import AgentChannel, house_with, lines, scripted
from tests.contract.kit import AGENT, PAIRS, House
from tests.harness.armed import alive
from tests.harness.inbound.boundaries import VOICE
from tests.unit.runner.test_voice_texts import wav

pytestmark = pytest.mark.asyncio(loop_scope="module")
NAME = "Voice message.ogg"
LABEL = "[Audio, automatically transcribed]"
CAT = {"kind": "exec", "command": ["cat"], "transcriber": ["sh"]}


@pytest.fixture(scope="module")
def state(tmp_path_factory):
    return tmp_path_factory.mktemp("agent")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def house(state):
    keys = {
        "environment": {"AGENT_KEY": "for the agent", "SPEECH_KEY": "for speech"},
        "transcriber_variables": ["SPEECH_KEY"],
    }
    changes = {
        "a2a": {"runner": CAT | keys},
        "chat": {"runner": scripted(state, transcriber=["sh"], allow_always=True)},
        "echo": {"runner": CAT | {"command": ["sh"], "output": "json"}},
    }
    async with House(PAIRS[0], changes=changes) as started:
        await started.start()
        yield started
        logs = started.log(RUNNER) + started.log(DAEMON)
        assert "runner_failed" not in logs
        assert "private" not in logs


def audio(*scripts, name=NAME):
    bodies = [script.encode() if isinstance(script, str) else script for script in scripts]
    items = [
        {"name": name, "media_type": "audio/ogg", "base64": base64.b64encode(body).decode()}
        for body in bodies
    ]
    return {"corral_attachments": json.dumps(items)}


async def speak(chat, *scripts, text=NAME):
    return (await chat.say(text, **audio(*scripts))).content.decode()


@pytest.mark.suite("ci")
async def test_the_agent_gets_the_transcript_and_the_reply_begins_with_it(house):
    assert (
        await speak(AgentChannel(house), "echo private") == f"Heard: “private”\n\n{LABEL} private"
    )
    assert await speak(AgentChannel(house), "echo a", "echo b", text="compare") == (
        f"Heard: “a”\n\nHeard: “b”\n\ncompare\n\n{LABEL} a\n\n{LABEL} b"
    )


@pytest.mark.suite("quick")
async def test_the_transcriber_gets_a_safe_path_and_only_the_named_keys(house):
    script = 'echo "${0##*/}, $AGENT_KEY, $SPEECH_KEY"'
    reply = await AgentChannel(house).say("", **audio(script, name="-r $(id)\n/../.ogg"))
    assert reply.content.decode().startswith("Heard: “audio.ogg, , for speech”")


@pytest.mark.suite("quick")
async def test_the_sender_is_told_why_audio_was_not_understood(house):
    for script, cause in {
        "echo ' '": "no speech was heard",
        "echo private; echo private >&2; exit 3": "failed: exit status 3",
        "yes": "output was more than 65536 bytes",
        r"printf '\377'": "output was not UTF-8",
        wav(700): "it is 700 s long, and audio_max_s is 600 s",
    }.items():
        reply = await AgentChannel(house).say(NAME, **audio(script))
        assert reply.outcome == "audio_not_understood"
        assert cause in reply.content.decode()


@pytest.mark.suite("ci")
async def test_the_operator_sees_a_failed_transcriber_until_it_works(house):
    async def list_warnings():
        return [one["text"] for one in (await house.ask("status"))["warnings"]]

    cause = "the transcriber failed: signal 9"
    assert cause in await speak(AgentChannel(house), "echo a", "kill -9 $$", text="with a caption")
    await AgentChannel(house).say("typed")
    await speak(AgentChannel(house), "echo ' '")
    for command in ("status", "doctor"):
        assert cause in (await house.cowboy(command, AGENT, identity="operator")).out
    status = await house.cowboy("status", AGENT, "--json", identity="operator")
    console = format_cowboy(json.loads(status.out))
    assert [line.level for line in console if cause in line.text] == ["warn"]
    await speak(AgentChannel(house), "echo words")
    await AgentChannel(house).say("typed")  # the turn before it has then ended
    assert cause not in str(await list_warnings())


async def test_a_song_with_a_caption_reaches_the_agent_as_a_file(house):
    script = (
        'cd "$CORRAL_ATTACHMENTS_DIR"; '
        """printf '{"state": "input_required", "text": "%s"}' "$(cat $CORRAL_AUDIO_FILES)"; exit"""
    )
    reply = await AgentChannel(house, "echo").say(script, **audio("exit 0"))
    assert reply.outcome == "input_required"
    assert reply.content.decode() == (
        "The audio was not understood (no speech was heard). The agent got only the file.\n\nexit 0"
    )


@pytest.mark.suite("quick")
async def test_a_failure_or_a_quiet_reply_still_shows_what_was_heard(house):
    chat = AgentChannel(house, "echo")
    failed = await speak(chat, "echo hello", text="exit 4")
    # The bridge keeps a notice's first line as the cause, which reaches alerts and the console.
    assert failed == "The agent ended with an error. (exit status 4)\n\nHeard: “hello”"
    quiet = """printf '{"state": "completed", "text": "NOTHING_TO_%s"}' REPORT; exit"""
    assert await speak(chat, "echo hello", text=quiet) == "Heard: “hello”\n\nNOTHING_TO_REPORT"
    asked = f"{quiet} # reply with NOTHING_TO_REPORT"
    assert await speak(chat, "echo hello", text=asked) == "NOTHING_TO_REPORT"


@pytest.mark.suite("ci")
async def test_a_transcript_approves_nothing_and_runs_no_command(house, state):
    chat = AgentChannel(house, "chat")
    for said in ("/clear", "/logout", "!mode plan", "!usage"):
        assert f"echo: {LABEL} {said} [" in await speak(chat, f"echo '{said}'")
    question = await chat.say("run deploy")
    for said in ("yes", "always", "1", "no", "!cancel", ""):
        again = await chat.answer(question, NAME, **audio(f"echo '{said}'"))
        assert again.outcome == "input_required"
        assert again.content.decode().startswith(f"Heard: “{said}”" if said else "The audio was")
    assert (await chat.answer(question, "yes", **audio("echo yes"))).outcome == "input_required"
    assert lines(state / "outcomes") == []
    assert (await chat.answer(question, "yes")).content == b"ran deploy"


async def test_without_a_transcriber(tmp_path):
    reader = {"kind": "exec", "command": ["sh", "-c", "cat $CORRAL_ATTACHMENTS_DIR/*"]}
    changes = {
        "a2a": {"runner": reader},
        "chat": {"runner": scripted(tmp_path)},
        "echo": {"runner": scripted(tmp_path, environment={"ACCEPTS_AUDIO": "1"})},
    }
    async with House(PAIRS[0], changes=changes) as house:
        await house.start()
        told = (
            "The audio was not understood (no transcriber is set up for this agent). "
            "The agent got only the file.\n\n"
        )
        assert await speak(AgentChannel(house), "sound") == "sound"
        assert await speak(AgentChannel(house, place="!room"), "sound") == f"{told}sound"
        assert await speak(AgentChannel(house, "echo"), "sound") == f"echo: {NAME} [audio/ogg]"
        deaf = AgentChannel(house, "chat")
        assert "not understood, so the agent did not get it" in await speak(deaf, "sound")
        captioned = await speak(deaf, "sound", text="convert")
        assert captioned == f"{told}echo: convert [Voice_message.ogg: 5 bytes]"
        assert (await deaf.say("history")).content == b"convert"


async def test_a_transcriber_that_hangs_is_missing_or_is_not_needed(tmp_path):
    changes = {
        "a2a": {"runner": CAT | {"transcriber_timeout_s": 2}},
        "chat": {"runner": CAT | {"transcriber": ["/no/transcriber"]}},
        "echo": {"runner": CAT | {"transcriber": []}},
    }
    async with House(PAIRS[0], changes=changes) as house:
        await house.start()
        hangs = f"setsid sleep 600 & echo $! >{tmp_path}/pid; wait"
        assert "transcriber_timeout_s is 2 s" in await speak(AgentChannel(house), hangs)
        assert not any(alive(int(pid)) for pid in lines(tmp_path / "pid"))
        assert "could not be started: transcriber: No such" in await speak(
            AgentChannel(house, "chat"), ""
        )
        assert (await AgentChannel(house, "chat").say("typed")).content == b"typed"
        assert await speak(AgentChannel(house, "echo", place="!room"), "sound") == NAME
        doctor = await house.cowboy("doctor", AGENT, identity="operator")
        assert "/no/transcriber: No such file" in doctor.out


@pytest.mark.parametrize("kind", ["exec", "acp"])
async def test_a_note_is_answered_once_across_kills_and_can_be_cancelled(tmp_path, kind):
    pids, gate, starts = tmp_path / "pids-of-sleep", tmp_path / "gate", tmp_path / "starts"
    script = (
        f"setsid sleep 600 & echo $! >>{pids}; until test -e {gate}; do sleep 0.05; done; echo hi"
    )
    runner = CAT | {"command": ["tee", "-a", str(starts)]}
    if kind == "acp":
        runner = scripted(tmp_path, transcriber=["sh"])
    async with house_with(runner, {RUNNER: {2: (f"{VOICE[0]}:1=self",)}}) as house:

        async def transcribing(count):
            await house.until(lambda: len(lines(pids)) == count, "the transcriber to start")

        await house.start()
        chat = AgentChannel(house)
        cancelled = await chat.send(NAME, **audio(script))
        await transcribing(1)
        await house.ask("cancel", turn_id=(await house.ask("turns"))["turns"][0]["turn_id"])
        assert (await chat.reply(cancelled)).outcome == "cancelled"
        assert not alive(int(lines(pids)[0]))

        first = await chat.send(NAME, **audio(script))
        second = await chat.send(NAME, **audio("echo again"))
        await transcribing(2)
        await house.slay(DAEMON, RUNNER)
        await house.start()
        await transcribing(3)
        await house.stop(RUNNER)
        await house.start(RUNNER)
        await transcribing(4)
        gate.touch()
        assert (await chat.reply(first)).content.decode().startswith("Heard: “hi”\n\n")
        assert (await chat.reply(second)).content.decode().startswith("Heard: “again”\n\n")
        assert house.kills() == list(VOICE)
        assert not any(alive(int(pid)) for pid in lines(pids))
        prompts = "".join(file.read_text() for file in [*tmp_path.glob("session-*")] or [starts])
        assert prompts.count(LABEL) == 2
        await house.until_quiet("a2a")
        assert {len(replies) for replies in (await house.by_entry("a2a")).values()} == {1}
