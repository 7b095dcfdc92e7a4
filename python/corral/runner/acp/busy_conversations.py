"""Tell the follower of pull requests which conversations are at work."""

from functools import partial

from corral.runner.acp.roster import Roster
from corral.runner.follow.activity import BusyConversation
from corral.runner.projects.projects import Location, Projects


def list_busy(roster: Roster, projects: Projects) -> list[BusyConversation]:
    entries = []
    for conversation in roster.open.values():
        if conversation.is_idle:
            continue
        state = conversation.driver.state
        has_own_turn = state.is_model_busy or state.may_react or state.owes_report
        location = conversation.workplace.location
        entry = BusyConversation(
            channel=conversation.workplace.channel,
            project=location.project,
            has_turn=conversation.has_turn or has_own_turn,
            read_branch=partial(_read_branch, projects, location),
        )
        entries.append(entry)
    return entries


async def _read_branch(projects: Projects, location: Location) -> str:
    return (await projects.find_current(location)).branch
