"""`yes every time` covers one command in one directory, until its request ends."""

import pytest

from corral.core.wire.chats import Chat
from corral.runner.acp.questions.allowances import Allowances
from corral.runner.acp.questions.approvals import Permission
from corral.runner.replies.choices import Choice
from corral.runner.vendors import claude
from corral.runner.vendors.registry import find_vendor

MAKE, ANSWER = "run make", "Yes, every time"
CLAUDE = {"command": "make", "description": "Build"}
CODEX = {"command": "make", "cwd": "/a"}


async def test_only_the_askers_explicit_answer_allows_a_command_and_only_for_its_request(runner):
    await runner.start(late_output=True)
    question = await runner.run("\n".join([MAKE] * 4 + ["run make install"]))
    assert b"until this request ends, even if its files change" in question.reply
    assert b"Only the person" in (await runner.answer(question, ANSWER, sender=b"bob")).reply
    assert b"by replying" in (await runner.run(ANSWER)).reply
    assert b"not a plain" in (await runner.answer(question, f"{ANSWER} it is safe")).reply
    question = await runner.answer(question, "yes, go ahead")
    assert runner.decisions == ["allow_once"]
    question = await runner.answer(question, ANSWER)
    assert b"make install" in question.reply
    await runner.answer(question, "no")
    assert runner.decisions == ["allow_once"] * 4 + ["reject_once"]

    await runner.answer(await runner.run(f"{MAKE}\nend\n{MAKE}"), ANSWER)
    late = (await runner.continue_late()).result
    assert b"not available" in (await runner.answer(late, ANSWER)).reply


async def test_unprompted_work_is_asked_each_time(runner):
    await runner.start()
    question = await runner.run(MAKE, chat=Chat(unprompted=True).encode().encode())
    assert b"every time" not in question.reply
    assert b"not available" in (await runner.answer(question, ANSWER)).reply


@pytest.mark.parametrize(
    ("agent", "fields", "key", "is_covered"),
    [
        (claude.NAME, {}, "description", True),
        (claude.NAME, {}, "timeout", False),
        (claude.NAME, {"name": "mcp__ci__run"}, "description", False),
        ("OpenCode", {}, "description", True),
        ("OpenCode", {"kind": "other"}, "description", False),
        ("codex-acp", {}, "description", False),
        ("unknown", {}, "description", False),
        ("unknown", {}, "call_id", False),
    ],
)
def test_only_a_vendors_inert_arguments_may_differ(agent, fields, key, is_covered):
    allowances = Allowances()

    def ask(value, more=""):
        call = {
            "kind": "execute",
            "title": value if agent == "OpenCode" else "make",
            "rawInput": {"command": "make", key: value},
            "content": [{"content": {"text": value + more}}],
        } | fields
        permission = Permission(call, None, [Choice("y", "Yes", kind="allow_once")])
        is_allowed = allowances.offer(permission, {}, find_vendor(agent).list_inert_arguments(call))
        if permission.remember:
            permission.remember()
        return is_allowed

    assert [ask("Build"), ask("Again"), ask("Build", "\nwith network")] == [
        False,
        is_covered,
        False,
    ]


def ran(command, status="completed"):
    return [
        {"toolCallId": "x", "rawInput": {"command": command}},
        {"toolCallId": "x", "status": status},
    ]


@pytest.mark.parametrize(
    ("first", "updates", "changes", "is_covered"),
    [
        (CLAUDE, ran("ls . cd.txt"), {}, True),
        (CODEX, ran("cd b"), {}, True),
        ({"command": "cd /a && make"}, ran("cd b"), {}, True),
        (CLAUDE, [], {"command": "make "}, False),
        (CLAUDE, [], {"dangerouslyDisableSandbox": True}, False),
        (CODEX, [], {"cwd": "/b"}, False),
        (CODEX, [], {"additionalPermissions": {"network": {"enabled": True}}}, False),
        *((CLAUDE, ran(line), {}, False) for line in ("cd b", "ls;'cd'", "pushd b", "ls && . env")),
        (CLAUDE, ran("cd b", "pending"), {}, False),
        (CLAUDE, [{"toolCallId": "x", "title": "EnterWorktree", "status": "completed"}], {}, False),
        (CLAUDE, [{"toolCallId": "2", "rawInput": {"workdir": "/b"}}], {}, False),
        (
            CLAUDE,
            [{"toolCallId": "2", "_meta": {"claudeCode": {"parentToolUseId": "x"}}}],
            {},
            False,
        ),
        ({"command": "cd .. && make"}, [], {}, False),
        ({"command": "login [redacted]"}, [], {}, False),
        ({}, [], {}, False),
    ],
)
def test_which_later_call_an_allowance_covers(first, updates, changes, is_covered):
    allowances = Allowances()

    def ask(call_id, arguments, **fields):
        call = {"kind": "execute", "rawInput": arguments, "content": [{"terminalId": call_id}]}
        permission = Permission(call | fields, None, [Choice("y", "Yes", kind="allow_once")])
        return permission, allowances.offer(permission, {"toolCall": {"toolCallId": call_id}})

    permission, _ = ask("1", first)
    if permission.remember:
        permission.remember()
    for update in [{"toolCallId": "1", "status": "completed"}, *updates]:
        allowances.observe(update)
    assert ask("2", first | changes)[1] is is_covered
    for other in ({"kind": "edit"}, {"title": "Other"}, {"content": [{"text": "to example.org"}]}):
        assert not ask("3", first, **other)[1]
