"""A spoken note in an encrypted chat, through every service and a real Whisper model."""

import io

from corral.local.servers import wait
from corral.local.stack.bridge import BRIDGE, ghost_of
from corral.local.stack.cowboy import DAEMON, RUNNER
from tests.contract.agents import lines
from tests.harness.agents import speech
from tests.harness.bridge.encrypted_stack import Member, encryption_on
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.bridge.nio_person import ok, shown
from tests.harness.chain import stack
from tests.harness.chain.stack import AGENT, PATIENCE_S, ChainStack

GHOST = ghost_of(AGENT)


async def send_voice_note(person, room, data):
    sent, file = await person.client.upload(io.BytesIO(data), encrypt=True, filesize=len(data))
    content = {
        "msgtype": "m.audio",
        "body": "Voice message.ogg",
        "file": file | {"url": ok(sent).content_uri},
        "info": {"mimetype": "audio/ogg", "size": len(data)},
        "org.matrix.msc3245.voice": {},
    }
    await person.send(room, content)


async def test_a_spoken_note_is_answered_once_across_kills(tmp_path, monkeypatch):
    ready_to_start()
    command, path = speech.install_transcriber(tmp_path)
    starts, prompts = tmp_path / "starts", tmp_path / "prompts"
    runner = {
        "kind": "exec",
        "command": ["sh", "-c", 'echo "$(cat)" >>"$0"; echo It rains.', str(prompts)],
        "transcriber": ["sh", "-c", 'echo >>"$0"; exec "$@"', str(starts), *command],
        "environment": {"PATH": path},
    }
    monkeypatch.setattr(stack, "SETTINGS", {**stack.SETTINGS, "encryption": True})
    async with ChainStack(runner) as chain, Member(chain.person.url, "ann", tmp_path) as ann:
        room = await ann.room(GHOST, initial_state=encryption_on(), is_direct=True)
        await send_voice_note(ann, room, speech.speak("What is the weather like in London today?"))
        await wait.until_true(starts.exists, PATIENCE_S, "the transcriber to start")
        for name in (RUNNER, DAEMON, BRIDGE):
            await chain.kill(name)
        for name in (RUNNER, DAEMON, BRIDGE):
            await chain.start(name)
        await wait.until_true(prompts.exists, PATIENCE_S, "the agent to start")
        heard, reply = shown(await ann.sees(room, GHOST, "It rains."))["body"].split("\n\n")
        assert heard.startswith("Heard: ")
        assert "weather like in london" in heard.lower()
        assert reply == "It rains."

        await send_voice_note(ann, room, b"not audio")
        await ann.sees(room, GHOST, "The audio could not be transcribed")
        assert sum("It rains." in shown(one)["body"] for one in ann.messages(room, GHOST)) == 1
        (prompt,) = lines(prompts)
        assert "weather like in london" in prompt.lower()
        assert not [log for log in chain.base.rglob("*.log") if b"weather" in log.read_bytes()]


async def test_a_transcriber_that_times_out_is_a_failure_that_can_be_retried(tmp_path, monkeypatch):
    ready_to_start()
    runner = {"kind": "exec", "command": ["cat"], "transcriber": ["sh"], "transcriber_timeout_s": 3}
    monkeypatch.setattr(stack, "SETTINGS", {**stack.SETTINGS, "encryption": True})
    async with ChainStack(runner) as chain, Member(chain.person.url, "ann", tmp_path) as ann:
        room = await ann.room(GHOST, initial_state=encryption_on(), is_direct=True)
        await send_voice_note(ann, room, f"cat {tmp_path}/words || sleep 600".encode())
        assert shown(await ann.sees(room, GHOST, "ran out of time"))["body"] == (
            "The audio could not be transcribed, so the agent did not get it. (the transcriber ran "
            "out of time; transcriber_timeout_s is 3 s) Nothing ran this time.\n\n"
            "Send !retry to run it again."
        )
        (tmp_path / "words").write_text("hello")
        await ann.say(room, "!retry")
        await ann.sees(room, GHOST, "Heard: “hello”")
        await send_voice_note(ann, room, b"true")
        silent = shown(await ann.sees(room, GHOST, "no speech"))["body"]
        assert silent.startswith("The audio was not understood")
