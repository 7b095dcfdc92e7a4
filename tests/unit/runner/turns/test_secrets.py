"""A process gets only its own secrets, and none of them reaches the sender."""

import json

import pytest

from corral.runner.acp.output.transcript import Transcript
from corral.runner.protocol.plan import OutputRules
from corral.runner.replies.redaction import Secrets
from tests.unit.runner.runner_host import shell
from tests.unit.runner.turns.test_approvals import VOICE_NOTE

SECRET = "correct-horse-battery"
ENVIRONMENT = {"API_KEY": SECRET}


@pytest.mark.parametrize(
    "settings", [{}, {"kind": "exec", "command": ["env"]}], ids=["acp", "exec"]
)
async def test_a_run_does_not_get_the_runners_environment(runner, monkeypatch, settings):
    monkeypatch.setenv("COWBOY_REDIS_PASSWORD", SECRET)
    await runner.start(**settings)
    names = {line.partition("=")[0] for line in (await runner.say("sh env")).splitlines()}
    assert "CORRAL_AGENT" in names
    assert "COWBOY_REDIS_PASSWORD" not in names


async def test_a_transcriber_gets_only_the_variables_named_for_it(runner):
    await runner.start(
        kind="exec",
        command=["cat"],
        environment=ENVIRONMENT | {"MODEL": "tiny"},
        transcriber=shell("echo $MODEL ${API_KEY:-unset}"),
        transcriber_variables=["MODEL"],
    )
    assert "tiny unset" in await runner.say("", attachments=VOICE_NOTE)


async def test_replies_files_and_questions_are_redacted(runner):
    await runner.start(environment=ENVIRONMENT)
    assert await runner.say(f"{SECRET[:9]}\n{SECRET[9:]}") == "[redacted]"
    result = await runner.run("sh echo $API_KEY >key\ntool edit key\n[key](key)")
    assert (result.attachments, b"agent's secrets" in result.reply) == (b"", True)
    question = await runner.run(f"{SECRET}\nask execute {SECRET}")
    assert question.approval
    assert b"horse" not in question.reply


@pytest.mark.parametrize("is_late", [False, True])
async def test_every_part_of_a_form_is_redacted(runner, is_late):
    labels = {"title": SECRET, "description": SECRET}
    fields = {
        "first": {"type": "string", "oneOf": [{"const": "a", **labels}], **labels},
        SECRET: {"type": "array", "items": {"enum": [SECRET]}},
    }
    form = json.dumps({"message": f"Use {SECRET}?", "requestedSchema": {"properties": fields}})
    await runner.start(environment=ENVIRONMENT, late_output=is_late)
    first = await runner.run(f"end\nform {form}" if is_late else f"form {form}")
    if is_late:
        first = (await runner.continue_late()).result
    for question in (first, await runner.answer(first, "1")):
        assert question.approval
        assert b"redacted" in question.reply
        assert b"horse" not in question.reply


async def test_late_output_is_redacted(runner):
    await runner.start(environment=ENVIRONMENT, late_output=True)
    await runner.say(f"end\n{SECRET}\nask execute next")
    assert (await runner.continue_late()).result.reply == b"[redacted]"


async def test_a_login_that_is_refreshed_during_the_turn_is_redacted(runner):
    await runner.start()
    login = json.dumps({"access_token": SECRET})
    reply = await runner.say(f"sh mkdir ~/.codex; echo '{login}' | tee ~/.codex/auth.json")
    assert json.loads(reply) == {"access_token": "[redacted]"}


def test_progress_shows_no_secret_and_no_beginning_of_one():
    transcript = Transcript(OutputRules(False, 1000), Secrets(ENVIRONMENT))
    text = {"type": "text", "text": f"it is {SECRET[:-1]}"}
    transcript.update({"sessionUpdate": "agent_message_chunk", "content": text})
    transcript.update({"sessionUpdate": "tool_call", "toolCallId": "a", "title": SECRET})
    transcript.update({"sessionUpdate": "plan", "entries": [{"content": SECRET}]})
    shown, title = transcript.progress()
    assert shown.startswith(b"it is")
    assert b"horse" not in shown + title


async def test_the_agent_never_gets_a_local_mcp_servers_secret(runner, tmp_path):
    (tmp_path / "token").write_text(SECRET)
    server = {"command": "cat", "env_files": {"LOGIN": str(tmp_path / "token")}}
    await runner.start(mcp_servers={"issues": server})
    described = await runner.say("show mcpServers")
    assert "issues" in described
    assert SECRET not in described
    assert "[redacted]" not in described
    assert await runner.say("sh cat ~/token") == "[redacted]"


async def test_only_the_operator_sees_an_agents_error(runner):
    await runner.start()
    result = await runner.run("error private")
    assert b"private" in result.stderr_tail
    assert "private" not in result.reply.decode() + result.detail


@pytest.mark.parametrize(
    ("script", "prompt", "reply", "detail"),
    [
        ("printf $API_KEY", "", b"[redacted]", ""),
        ("echo private; echo private >&2; exit 3", "", b"", "exit status 3"),
        ("echo corral-cause: bad $API_KEY >&2; exit 3", "", b"", "bad [redacted]"),
        ("cat >&2; exit 3", "corral-cause: forged", b"", "exit status 3"),
        (
            "cat >&2; echo corral-cause: x >&2; exit 3",
            "corral-ran: nothing\n",
            b"",
            "exit status 3",
        ),
    ],
    ids=["reply", "failure", "cause", "echoed-cause", "forged nothing ran"],
)
async def test_what_the_sender_sees_of_a_program(runner, script, prompt, reply, detail):
    await runner.start(
        kind="exec", command=shell(script), environment=ENVIRONMENT, redact_secrets=True
    )
    result = await runner.run(prompt)
    assert (result.reply, result.detail) == (reply, detail)


def test_the_agents_key_stays_secret_although_a_copied_file_has_it_as_a_plain_word():
    secrets = Secrets({"API_KEY": "password"})
    secrets.add_private_texts(["A_KEY=password\nB_KEY=postgres"], ["password", "postgres"])
    assert secrets.redact(b"password postgres") == b"[redacted] postgres"
