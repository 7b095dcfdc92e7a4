"""What the runner remembers of a home's branches."""

from unittest.mock import AsyncMock

from corral.core import codec
from corral.runner.forge import conversations
from corral.runner.forge.records import home_branches
from corral.runner.forge.records.journal import Entry, Step, record_intent
from corral.runner.forge.reporting.lookups import Lookups
from corral.runner.forge.statuses.status import Status
from corral.runner.storage import records
from corral.runner.storage.directories import Channel


def enter_home(channel, name):
    channel.create()
    channel.write_record(records.HOME, name, flush=False)
    channel.write_record(records.SERVES_CHAT, {}, flush=False)
    return conversations.build_route({"repository": "acme/shop"}, "scout", channel, "corral/own")


def test_a_conversation_brings_no_branches_into_its_new_home(tmp_path):
    channel = Channel(tmp_path / "channels", "chat")
    route = enter_home(channel, "person-ada")
    record_intent(route["journal"], Entry(Step.PUSHING, "corral/ada-fix", "1" * 40))
    conversations.share_journals("scout", tmp_path / "channels")
    assert home_branches.list_stems(route) == ["corral/own", "corral/ada"]

    route = enter_home(channel, "room-team")
    conversations.share_journals("scout", tmp_path / "channels")
    assert home_branches.list_stems(route) == ["corral/own"]


async def test_a_repeated_push_revives_a_branch_that_the_server_lacked(tmp_path, blockbuster):
    blockbuster.deactivate()
    route = enter_home(Channel(tmp_path / "channels", "chat"), "owner")
    push = Entry(Step.PUSHING, "corral/own", "1" * 40)
    git = AsyncMock()
    git.read_output.return_value = codec.encode({push.branch: Status(commit="")})
    lookups = Lookups(git)
    record_intent(route["journal"], push)
    await lookups.ask(route, [push.branch], wants_checks=False)
    assert lookups.list_current(route) == []
    record_intent(route["journal"], push)
    assert lookups.list_current(route) == [push.branch]
