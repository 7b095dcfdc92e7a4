"""Give a conversation its route, and tell its model what that allows and what has happened."""

import contextlib
from pathlib import Path
from typing import Final, NamedTuple

from corral.core.text import join_paragraphs, sanitise_file_name
from corral.runner.forge import home_branches, journal
from corral.runner.forge.lookups import Lookups
from corral.runner.forge.push_texts import format_branch
from corral.runner.forge.routes import find_stem
from corral.runner.forge.status import Status
from corral.runner.protocol.forge_route import FollowUp, ForgeRoute, find_upstream
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.storage import records
from corral.runner.storage.directories import Channel

SECRETS_MAX_BYTES: Final = 96 * 1024  # a route travels in a variable, which Linux limits to 128 KiB
SHARED_HOME: Final = "shared"
_NOTE: Final = (
    "Note from the chat system: `git fetch` and `git push` work in your clone without a login. "
    "You can push the branch {branch}, and branches whose names begin with {branch}-. "
    "Tags, push options and Git LFS are refused. For a pull request, push and then run "
    "`cowboy pr open --title TEXT [--body TEXT] [--draft] [--base BRANCH]`; gh and glab have no "
    "login. `cowboy pr wait` waits for its checks, and `cowboy pr show` prints them and review "
    "comments. `cowboy issue show N` and `cowboy pr show N` read any issue or pull request of this "
    "repository, by its number or link. To continue a pull request from an earlier conversation of "
    "this chat, fetch its branch, switch to it and push there. To build on anybody else's branch, "
    "push to one of yours and use --base."
)
_FOLLOW_UP_NOTE: Final = (
    "Note from the chat system: `git fetch` and `git push` work in your clone without a login, but "
    "you can only add commits to the branch {branch}. `cowboy pr show` prints its pull request's "
    "checks and reviews, and `cowboy pr wait` waits for the checks; gh and glab have no login. "
    "`cowboy issue show N` reads an issue. These leave out the text of bots, and of people who may "
    "not write the repository."
)
_IS_OPEN: Final = (
    "Note from the chat system: pull request {number} is open for the branch {branch}. A push "
    "there adds to it, and `cowboy pr open` there replaces its title and description. If this "
    "request is an unrelated task, first start another branch from the base: "
    "`git fetch --all && git switch --no-track -c {own}-NAME BASE`, where BASE is {base}."
)
_HAS_OTHERS_PUSH: Final = (
    "Note from the chat system: somebody else has pushed to the branch {branch}, which is now at "
    "{commit}. Fetch and merge their commits before you work there, and do not force-push over "
    "them."
)


class Briefing(NamedTuple):
    """What the model must know about its pushed branches before a request."""

    note: str
    has_ended: bool  # one of them was merged or deleted


def build_route(base: ForgeRoute, agent: str, channel: Channel, branch: str) -> ForgeRoute:
    """`branch` comes from a `Holding`, never from the clone."""
    route = base.copy()
    route["branch"] = find_stem(branch)  # after a merge, it has a number
    route["journal"] = str(channel.locate_record(records.FORGE_JOURNAL))
    route["home"] = str(_locate_home(agent, channel))
    route["chat_mark"] = str(channel.locate_record(records.SERVES_CHAT))
    route["sightings"] = str(channel.locate_record(records.FORGE_SIGHTINGS))
    match channel.read_record(records.FOLLOW_UP):
        case {"number": int(number), "branch": str(followed)}:
            route["follow_up"] = FollowUp(number=number, branch=followed)
    return route


def describe_route(route: ForgeRoute) -> str:
    """Return the model's note."""
    if "follow_up" in route:
        return _FOLLOW_UP_NOTE.format(branch=format_branch(route["follow_up"]["branch"]))
    return _NOTE.format(branch=route["branch"])


def share_journals(agent: str, channels: Path) -> None:
    """Give each home the branches that its conversations have pushed under release 0.9.

    A conversation that has moved to another home brings no branches of the old one along.
    """
    for path in channels.glob(f"*.{records.FORGE_JOURNAL}"):
        home = _locate_home(agent, Channel.of_record(path))
        with contextlib.suppress(OSError):
            entries, _ = journal.read_entries(path)
            home_branches.share_entries(home, home_branches.drop_foreign(home, entries))


def mark_chat(channel: Channel, request: PrepareRequest) -> None:
    """A person's request lets its conversation push all branches of its home."""
    chat = request.origin
    is_automatic = chat.unprompted or chat.one_off or chat.webhook
    if is_automatic or request.approval or channel.has_record(records.SERVES_CHAT):
        return
    with contextlib.suppress(OSError):  # it keeps its own branches
        channel.write_record(records.SERVES_CHAT, {}, flush=False)


async def brief_model(lookups: Lookups, route: ForgeRoute) -> Briefing:
    questions = dict.fromkeys(lookups.list_current(route), ())
    findings = await lookups.ask(route, questions, wants_checks=False)
    notes = []
    for branch, finding in findings.items():
        notes += _describe_branch(route, branch, finding.status)
    has_ended = any(finding.has_ended for finding in findings.values())
    return Briefing(join_paragraphs(*notes), has_ended)


def _describe_branch(route: ForgeRoute, branch: str, status: Status) -> list[str]:
    name = format_branch(branch)
    notes = []
    if status.pull and status.is_open:
        base = format_branch(_locate_base(route, route["base"] or status.pull.base))
        own = route["branch"]
        notes.append(_IS_OPEN.format(number=status.pull.number, branch=name, own=own, base=base))
    has_ended = status.pull is not None and not status.is_open
    if status.commit and status.is_ours is False and not has_ended:
        notes.append(_HAS_OTHERS_PUSH.format(branch=name, commit=status.commit[:12]))
    return notes


def _locate_base(route: ForgeRoute, base: str) -> str:
    upstream = find_upstream(route, base)
    return f"{upstream.remote}/{upstream.branch}" if upstream else f"origin/{base}"


def read_home(channel: Channel) -> str:
    """Without separate homes, all conversations share one."""
    return sanitise_file_name(str(channel.read_record(records.HOME).get("name", SHARED_HOME)))


def locate_homes(agent: str, channels: Path) -> Path:
    return (channels / f"branches-{agent}").absolute()


def _locate_home(agent: str, channel: Channel) -> Path:
    return locate_homes(agent, channel.directory.parent) / read_home(channel)
