"""Only the operator's modes are permitted, and only its owner or an admin lifts a mode lock."""

import pytest

from corral.core.wire import chats
from corral.runner.acp.output import late_output
from corral.runner.vendors.modes import is_as_strict
from corral.runner.vendors.registry import find_vendor
from tests.suites import sample_cases
from tests.unit.runner.turns.conftest import STUB

FALLBACK = "The mode auto is not available"


async def read_mode(runner, **fields):
    return (await runner.say("show mode", **fields)).split()[-1]


@pytest.fixture
async def locked(runner, tmp_path):
    """A conversation in which ada has chosen the mode `plan`."""
    await runner.start(projects={"shop": {"path": str(tmp_path), "checkout": "shared"}})
    assert "is now" in await runner.say("!mode plan")
    return runner


async def test_only_permitted_modes_last(runner):
    await runner.start()
    assert "does not permit" in await runner.say("!mode yolo", admin=True)
    await runner.say("enter yolo")
    assert await read_mode(runner) == "default"


async def test_a_request_runs_only_after_the_setting_on_its_first_line(runner):
    await runner.start()
    for line in ("!mode yolo", "!mode plna", "!mode", "!mode plan\n!effort absurd"):
        reply = await runner.say(f"{line}\nshow mode")
        assert reply.endswith("Your request was not run.")
    assert "is now" in await runner.say("! mode default.")
    assert (await runner.say("/clear !mode plan\nshow mode")).endswith("plan")
    assert "Only ada" in await runner.say("!mode default\nshow mode", sender=b"bob")


async def test_a_choice_ends_with_the_operators_permission(runner):
    await runner.start(modes=["yolo"])
    assert "is now" in await runner.say("!mode yolo")
    await runner.start(mode="plan", modes=["default"])
    assert "no longer available" in await runner.say("hello")
    assert await read_mode(runner) == "plan"


@pytest.mark.parametrize("mode", sample_cases(["acceptEdits", "yolo"], every=2))
async def test_a_plan_offers_each_permitted_mode_and_no_other(runner, mode):
    await runner.start(modes=["plan", mode])
    await runner.say("!mode plan")
    assert "Only ada" in await runner.say("plan", sender=b"bob")
    for answer, expected in (("yes", "default"), ("2", mode)):
        question = await runner.run("plan")
        assert f"{mode}\n3. plan\n".encode() in question.reply
        assert b"not available" in (await runner.answer(question, "always")).reply
        await runner.answer(question, answer)
        assert await read_mode(runner) == expected


async def test_another_person_cannot_leave_the_mode_or_approve_a_plan(locked):
    for text in ("!mode default", "ask switch_mode plan"):
        assert "Only ada" in await locked.say(text, sender=b"bob")
    assert locked.decisions == ["reject_once"]


@pytest.mark.parametrize(
    "detour", sample_cases(["/clear", "!project shop", "enter default", "!mode plan"], every=2)
)
async def test_another_person_cannot_get_around_the_lock(locked, detour):
    await locked.say(detour, sender=b"bob")
    assert await read_mode(locked, sender=b"bob") == "plan"
    assert "Only ada" in await locked.say("!mode default", sender=b"bob")


async def test_the_lock_outlasts_the_runner_and_the_conversation_in_its_own_room(locked):
    await locked.start()
    assert await read_mode(locked, session="after !new") == "plan"
    assert await read_mode(locked, session="other", chat=b'{"place": "other"}') == "default"


@pytest.mark.parametrize("who", [{}, {"sender": b"bob", "admin": True}], ids=["owner", "admin"])
async def test_the_owner_or_an_admin_lifts_the_lock(locked, who):
    await locked.say("!mode default", **who)
    assert await read_mode(locked, sender=b"eve") == "default"


async def test_an_answer_inherits_its_chat_but_no_admin_rank(locked, clock):
    clock.skip_waits(late_output, 3)
    await locked.start(late_output=True)
    await locked.say("end\nask execute rm", sender=b"bob", admin=True)
    question = (await locked.continue_late()).result
    result = await locked.answer(
        question, "no, do this\nask switch_mode plan", sender=b"bob", chat=None
    )
    assert b"Only ada" in result.reply
    assert locked.decisions == ["reject_once", "reject_once"]


async def start_claude(runner, lacking="replaces", **settings):
    command = [*STUB, "claude-agent-acp"]
    await runner.start(command=command, environment={"AUTO_MODE": lacking}, **settings)


@pytest.mark.suite("ci")
@pytest.mark.parametrize(
    ("lacking", "fallback"), [("replaces", "acceptEdits"), ("refuses", "default")]
)
async def test_a_fallback_is_reported_once_and_ends_with_its_model(runner, lacking, fallback):
    await start_claude(runner, lacking, mode="auto")
    assert await runner.say("show mode") == "auto"
    assert (await runner.say("!model small")).count(FALLBACK) == 1
    assert await runner.say("show mode") == fallback
    await start_claude(runner, lacking, mode="auto")
    assert await runner.say("show mode") == fallback
    assert (await runner.say("!model large\nshow mode")).endswith("auto")


@pytest.mark.suite("ci")
async def test_a_senders_automatic_mode_outlasts_a_fallback(runner):
    await start_claude(runner, modes=["auto", "acceptEdits"])
    reply = await runner.say("!model small\n!mode auto\nshow mode")
    assert "is now **acceptEdits**" in reply
    assert reply.count(FALLBACK) == 1
    assert (await runner.say("!model large\nshow mode")).endswith("auto")


async def test_a_lock_holds_when_the_automatic_mode_is_available_again(runner):
    await start_claude(runner, mode="auto", modes=["acceptEdits"])
    await runner.say("!mode acceptEdits")
    assert "Only ada" in await runner.say("!mode auto", sender=b"bob")
    await runner.say("/clear !model small", sender=b"bob")
    assert (await runner.say("!model large\nshow mode", sender=b"bob")).endswith("acceptEdits")


@pytest.mark.parametrize("settings", sample_cases([{"mode": "auto"}, {"modes": ["auto"]}], every=2))
async def test_a_loaded_session_leaves_a_mode_that_the_operator_has_removed(runner, settings):
    await start_claude(runner, **settings)
    assert (await runner.say("!mode auto\nshow mode")).endswith("auto")
    await start_claude(runner)
    assert await read_mode(runner) == "default"


@pytest.mark.suite("ci")
async def test_a_plan_that_is_approved_with_yes_stays_approved(runner):
    await start_claude(runner, mode="auto")
    await runner.say("!mode plan")
    await runner.answer(await runner.run("plan"), "yes")
    assert await read_mode(runner) == "default"


async def test_a_mode_that_the_agent_lacks_runs_nothing(runner):
    await start_claude(runner, mode="atuo")
    result = await runner.run("hello")
    assert result.outcome == "start_failed"
    assert "mode atuo, but it has only default, plan, acceptEdits, auto" in result.detail


@pytest.mark.parametrize(
    ("agent", "mode", "other", "expected"),
    [
        ("", "plan", "unknown", True),
        ("", "default", "acceptEdits", True),
        ("", "acceptEdits", "default", False),
        ("", "yolo", "acceptEdits", False),
        ("", "unknown", "yolo", False),
        ("", "default", "unknown", False),
        ("", "auto", "acceptEdits", False),
        ("claude", "auto", "acceptEdits", False),
        ("claude", "acceptEdits", "auto", True),
        ("claude", "default", "yolo", False),
        ("codex", "workspace-write", "agent", True),
        ("codex", "agent", "auto", False),
    ],
)
def test_a_mode_is_as_strict_only_if_that_is_known(agent, mode, other, expected):
    assert is_as_strict(mode, other, find_vendor(agent)) is expected


@pytest.mark.parametrize("field", [None, b"{", b"{}", b'{"admin": "false"}', b'{"admin": 1}'])
def test_only_true_makes_an_admin(field):
    assert not chats.decode(field).admin
