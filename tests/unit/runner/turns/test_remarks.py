"""A reply begins with its result, and the remarks that led to it follow."""

import json

import pytest

from corral.bridge.matrix.markdown import to_html
from corral.runner.acp.output.transcript import Transcript
from corral.runner.protocol.plan import OutputRules
from corral.runner.replies.redaction import MASK, Secrets
from tests.unit.runner.turns.conftest import STUB

CALL = {"sessionUpdate": "tool_call", "toolCallId": "a", "status": "completed"}
PLAN = {"sessionUpdate": "plan", "entries": []}
SUBAGENT_CALL = CALL | {"_meta": {"claudeCode": {"parentToolUseId": "b"}}}
OWN_CYCLE_END = {
    "sessionUpdate": "usage_update",
    "_meta": {"_claude/origin": {"kind": "task-notification"}},
}
REPORT = "The total is wrong. " * 20 + "That is the cause."
EARLIER = "\n\n*Earlier, while working:*\n\n"


def write(text, message_id=None, phase=None):
    chunk = {"sessionUpdate": "agent_message_chunk", "content": {"type": "text", "text": text}}
    if phase:
        chunk["_meta"] = {"codex": {"phase": phase}}
    return chunk | {"messageId": message_id}


def script(*updates):
    return "\n".join(f"update {json.dumps(update)}" for update in updates)


def transcribe(*steps, max_bytes=65536, secrets=None):
    transcript = Transcript(OutputRules(False, max_bytes), secrets)
    for step in steps:
        transcript.update(write(step) if isinstance(step, str) else step)
    return transcript


def read_reply(transcript):
    return transcript.build_reply()[0].decode()


async def test_closing_text_comes_first_in_a_reply_and_in_late_output(runner):
    await runner.start(late_output=True)
    steps = "I will look.\ntool read a\nNow the tests.\ntool execute b\nAll pass."
    expected = f"All pass.{EARLIER}> I will look.\n>\n> Now the tests."
    assert await runner.say(steps) == expected

    await runner.say(f"Started.\nend\n{steps}\nupdate {json.dumps(OWN_CYCLE_END)}")
    assert (await runner.continue_late()).result.reply.decode() == expected


@pytest.mark.suite("ci")
async def test_remarks_that_a_question_showed_are_not_repeated(runner):
    await runner.start()
    steps = "One.\ntool read a\nTwo.\nrun make\n.\ntool read a\nThree.\ntool read a\nBuilt."
    question = await runner.run(steps)
    assert question.reply.startswith(b"One.\n\nTwo.")
    reply = (await runner.answer(question, "yes")).reply.decode()
    assert reply == f"Built.{EARLIER}> allow_once.\n>\n> Three."


@pytest.mark.suite("ci")
async def test_each_message_of_codex_is_a_step_even_without_a_reported_call(runner):
    steps = script(write("Still ", "1"), write("waiting.", "1"), write("It passed.", "2"))
    await runner.start(command=[*STUB, "codex-acp"])
    assert await runner.say(steps) == f"It passed.{EARLIER}> Still waiting."
    await runner.start()
    assert await runner.say(steps) == "Still waiting.\n\nIt passed."


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ([REPORT, CALL, "Done."], f"{REPORT}\n\nDone."),
        (
            ["Look.", CALL, REPORT, CALL, "Saving.", CALL, "Done."],
            f"{REPORT}\n\nSaving.\n\nDone.{EARLIER}> Look.",
        ),
        ([REPORT, CALL, REPORT, CALL, "Done."], f"{REPORT}\n\n{REPORT}\n\nDone."),
        ([REPORT, CALL, f"Fixed. {REPORT}"], f"Fixed. {REPORT}{EARLIER}> {REPORT}"),
        ([REPORT, *[CALL] * 19, "Fixed."], f"Fixed.{EARLIER}> {REPORT}"),
        (["Look.", CALL, "Fixed.", CALL, "\n"], f"Fixed.{EARLIER}> Look."),
        (["\n", CALL, "Fixed."], "\n\nFixed."),
        ([write("Look.", "1"), PLAN, write("Fixed.", "2")], f"Fixed.{EARLIER}> Look."),
        (["It is ", PLAN, "fixed."], "It is fixed."),
        (["It is", SUBAGENT_CALL, "fixed."], "It is\n\nfixed."),
        (
            [write(REPORT, "1", "commentary"), write("Fixed.", "2", "final_answer")],
            f"Fixed.{EARLIER}> {REPORT}",
        ),
        (
            [write("42", phase="final_answer"), CALL, write("Saved.", phase="commentary")],
            "42\n\nSaved.",
        ),
    ],
    ids=lambda _: "",
)
def test_answer_starts_at_the_closing_text_or_a_long_passage_just_before_it(steps, expected):
    assert read_reply(transcribe(*steps)) == expected


def test_open_code_blocks_swallow_nothing():
    html = to_html(read_reply(transcribe("Try:\r```\na\n\n\tb", CALL, "Got:\n~~~\nc")))
    assert html == (
        "<p>Got:</p>\n<pre><code>c\n</code></pre>\n<p><em>Earlier, while working:</em></p>\n"
        "<blockquote>\n<p>Try:</p>\n<pre><code>a\n\n\tb\n</code></pre>\n</blockquote>"
    )


def test_runners_notes_stay_beside_the_answer():
    transcript = transcribe()
    transcript.note("Before.")
    for update in (write("Look."), CALL, write("Pushing."), CALL):
        transcript.update(update)
    transcript.note("Stopped.")
    assert read_reply(transcript) == f"(Before.)\n\nPushing.\n\n(Stopped.){EARLIER}> Look."


def test_removed_text_is_not_the_closing_text():
    transcript = transcribe("Look.", CALL, "Echo?", CALL, "Fixed.", CALL, "API Error")
    transcript.remove_paragraph("Echo?")
    transcript.remove_ending("API Error")
    transcript.note("A note.")
    assert read_reply(transcript) == f"Fixed.\n\n(A note.){EARLIER}> Look."


def test_long_reply_shows_its_answer_and_attaches_everything():
    text, (file,) = transcribe(*["A remark.", CALL] * 200, "Fixed.", max_bytes=1000).build_reply()
    assert text == b"Fixed.\n\n(The reply is long. All of it is in reply.md.)"
    assert file.body == b"A remark.\n\n" * 200 + b"Fixed."


def test_secret_that_is_learned_late_does_not_shift_the_cut(tmp_path):
    secret = "sk-0123456789abcdef0123456789"
    secrets = Secrets({}, [tmp_path / "login"])
    transcript = transcribe("Look.", CALL, f"Got {secret}", CALL, "Fixed.", secrets=secrets)
    (tmp_path / "login").write_text(json.dumps({"token": secret}))
    transcript.reload_secrets()
    assert read_reply(transcript) == f"Got {MASK.decode()}\n\nFixed.{EARLIER}> Look."
