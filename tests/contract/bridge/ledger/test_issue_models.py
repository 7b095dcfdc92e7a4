"""A task takes its chat's model at the hand-over."""

import pytest

from corral.core.wire.issues import LabelKind, Model
from tests.contract.bridge.ledger.kit import ALICE
from tests.contract.bridge.ledger.test_issue_commands import runner
from tests.contract.bridge.ledger.test_labels import emit

__all__ = ["runner"]
pytestmark = pytest.mark.suite("ci")
MODELS = "SELECT number, model, model_name FROM bridge_issues ORDER BY seq"


@pytest.mark.suite("quick")
async def test_each_task_keeps_the_model_of_its_hand_over(chat, runner):
    await chat.start(allowed_senders=[ALICE])
    runner.model = Model("haiku", "Haiku 4.5")
    assert "Model: `Haiku 4.5`." in await runner.ask("!issue 1")
    runner.model = Model()
    assert "Model: the agent's default." in await runner.ask("!issue 2")
    runner.model = Model("opus", "Opus")
    await emit(chat, "label")
    by_command, _, by_label = runner.queries
    assert (by_label.user, by_label.chat) == (ALICE, by_command.chat)

    stored = [(1, "haiku", "Haiku 4.5"), (2, "", ""), (12, "opus", "Opus")]
    assert list(map(tuple, await chat.ledger.fetch(MODELS))) == stored
    await chat.wait_for(lambda: runner.tasks, "the first task")
    assert runner.tasks[0].model == "haiku"


async def test_a_task_that_returns_with_its_label_asks_for_the_model_anew(chat, runner):
    await chat.start(allowed_senders=[ALICE])
    await emit(chat, "label", sighting="first")
    await emit(chat, "removed", LabelKind.REMOVED, sighting="second")
    await emit(chat, "label", sighting="third")
    first, second = runner.queries
    assert first.message_id != second.message_id  # a gateway would repeat its first reply
