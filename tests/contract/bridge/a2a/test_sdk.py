"""The A2A client against official SDK agents: 1.x, 0.3, and 1.x in 0.3 compatibility mode."""

import pytest

from corral.bridge.ports import (
    Canceled,
    NotCancelable,
    NotFound,
    PossiblySent,
    Refused,
    Reply,
    TaskGone,
    TaskState,
    Unsupported,
)
from tests.contract.bridge.a2a.kit import (
    AGENT,
    agents,
    run_task,
    start_task,
    submission,
    view,
    wait_until_stopped,
)
from tests.harness.a2a.peers import sdk_agent

SERVERS = [
    pytest.param(("1", False, None), id="1.x", marks=pytest.mark.suite("ci")),
    pytest.param(("1", True, "0.3"), id="1.x as 0.3", marks=pytest.mark.suite("ci")),
    pytest.param(("0.3", False, None), id="0.3"),
]


@pytest.fixture(scope="module", params=SERVERS)
def server(request):
    release, compat, version = request.param
    with sdk_agent(release, compat=compat) as peer:
        yield peer.url, version


@pytest.fixture
async def client(server):
    async with agents(server[0], version=server[1]) as connected:
        yield connected


async def test_card_names_the_protocol(client):
    card = await client.card(AGENT)
    assert card.name == "scripted"
    assert card.idempotent_for_s is None
    assert card.lists_tasks == (card.protocol == "1.0")


async def test_artifacts_of_each_kind(client):
    task = await run_task(client, "artifact words")
    text, file, data = task.artifacts
    assert (text.name, text.text) == ("result", "words")
    assert (file.name, file.media_type) == ("picture.png", "image/png")
    assert file.data == b"\x89PNG\r\n\x1a\n made up"
    assert (data.data, data.media_type) == (b'{"rest": "words"}', "application/json")
    assert len({artifact.artifact_id for artifact in task.artifacts}) == 3


async def test_message_without_a_task(client):
    answer = await client.send(submission("message hello", context_id="c-1"))
    assert answer == Reply("hello", "c-1")


async def test_question_and_its_answer(client):
    task = await run_task(client, "ask how many?")
    assert (task.state, task.text) == (TaskState.INPUT_REQUIRED, "how many?")
    more = submission("seven", task_id=task.task_id, context_id=task.context_id)
    again = view(await client.send(more))
    assert again.task_id == task.task_id
    done = await wait_until_stopped(client, again)
    assert (done.state, done.text) == (TaskState.COMPLETED, "got seven")


@pytest.mark.parametrize(
    ("word", "state"),
    [
        ("say", TaskState.COMPLETED),
        ("fail", TaskState.FAILED),
        ("reject", TaskState.REJECTED),
        ("login", TaskState.AUTH_REQUIRED),
    ],
)
async def test_final_states(client, word, state):
    task = await run_task(client, f"{word} grüße")
    assert (task.state, task.text) == (state, "grüße")


async def test_an_exception_in_the_agent_does_not_complete_the_task(client):
    """1.x fails the task. 0.3 leaves it as it was for ever: only the task's deadline ends it."""
    answer = await client.send(submission("crash"))
    if isinstance(answer, PossiblySent):
        pytest.skip("the agent raised before it returned a task")
    card = await client.card(AGENT)
    if card.lists_tasks:
        ended = await wait_until_stopped(client, view(answer))
        assert ended.state is TaskState.FAILED
    else:
        assert view(answer).state in {TaskState.SUBMITTED, TaskState.WORKING, TaskState.FAILED}


async def test_a_long_task_is_returned_at_once_and_canceled_once(client):
    task = await start_task(client, "work", context_id="chosen-by-us")
    assert task.context_id == "chosen-by-us"
    assert task.state in {TaskState.SUBMITTED, TaskState.WORKING}
    canceled = await client.cancel(AGENT, task.task_id)
    assert isinstance(canceled, Canceled)
    assert canceled.view.state is TaskState.CANCELED
    assert isinstance(await client.cancel(AGENT, task.task_id), NotCancelable)


async def test_an_unknown_task_is_gone(client):
    assert await client.get(AGENT, "nobody's") == TaskGone("a2a_rpc_task_not_found")
    assert isinstance(await client.cancel(AGENT, "nobody's"), TaskGone)


async def test_message_to_a_finished_task_is_refused(client):
    task = await run_task(client, "say hi")
    for task_id in (task.task_id, "nobody's"):
        late = submission("more", task_id=task_id, context_id=task.context_id)
        assert isinstance(await client.send(late), Refused)


async def test_lost_message_is_found_by_its_context(client):
    """Reconciliation: 1.0 can be asked for our message, 0.3 cannot."""
    message = submission("say hi")
    task = view(await client.send(message))
    context_id = message.context_id or ""
    answer = await client.find(AGENT, context_id, message.message_id)
    other = await client.find(AGENT, context_id, "another message")
    card = await client.card(AGENT)
    if card.lists_tasks:
        assert view(answer).task_id == task.task_id
        assert other == NotFound()
    else:
        assert answer == other == Unsupported()
