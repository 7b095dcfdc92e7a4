"""Build a conversation's route to its forge, and the notes that tell the model about it."""

import contextlib
from pathlib import Path
from typing import Final, NamedTuple

from corral.core.text import join_paragraphs, sanitise_file_name
from corral.runner.forge.records import home_branches, journal, pull_checks
from corral.runner.forge.records.journal import Step
from corral.runner.forge.reporting.lookups import Lookups
from corral.runner.forge.reporting.push_texts import format_branch
from corral.runner.forge.routes import find_stem
from corral.runner.forge.statuses.status import Status
from corral.runner.protocol.forge_route import ForgeRoute, find_upstream
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.storage import records
from corral.runner.storage.directories import Channel

SECRETS_MAX_BYTES: Final = 96 * 1024  # a route travels in a variable, which Linux limits to 128 KiB
SHARED_HOME: Final = "shared"
_NOTE: Final = (
    "Note from the chat system: `git fetch` and `git push` work in your clone without a login. "
    "You can push the branch {branch}, and branches whose names begin with {branch}-. "
    "Tags, push options and Git LFS uploads are refused. For a pull request, push and then run "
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
_BY_LABEL_NOTE: Final = (
    "Note from the chat system: `git fetch` and `git push` work in your clone without a login, but "
    "you can only add commits to the branch {branch}. For its pull request, push and then run "
    "`cowboy pr open --title TEXT [--body TEXT] [--draft]`; gh and glab have no login. "
    "`cowboy pr show` prints its checks and reviews, and `cowboy issue show N` reads an issue. "
    "These leave out the text of bots, and of people who may not write the repository."
)
_ISSUE_NOTE: Final = "This conversation is for issue {number}."
_HAND_OVER_NOTE: Final = (
    "`cowboy issue` and `cowboy pr` leave out what bots, and people who may not write the "
    "repository, have written or edited since it was handed over."
)
_IS_OPEN: Final = (
    "Note from the chat system: pull request {number} is open for the branch {branch}. A push "
    "there adds to it, and `cowboy pr open` there replaces its title and description. If this "
    "request is an unrelated task, first start another branch from the base: "
    "`git fetch {remote} && git switch --no-track -c {own}-NAME BASE`, where BASE is {base}."
)
_HAS_OTHERS_PUSH: Final = (
    "Note from the chat system: somebody else has pushed to the branch {branch}, which is now at "
    "{commit}. Fetch and merge their commits before you work there, and do not force-push over "
    "them."
)
_IS_MOVED_BACK: Final = (
    "Note from the chat system: the branch {branch} has been reset to the earlier commit {commit}. "
    "Fetch and reset to it before you work there, and do not push the dropped commits again unless "
    "you are asked to."
)


class Briefing(NamedTuple):
    """The state of a conversation's pushed branches, as the model is told it before a request."""

    note: str  # for the prompt; empty if there is nothing to tell
    has_ended: bool  # one of the branches was merged or deleted


def build_route(base: ForgeRoute, agent: str, channel: Channel, branch: str) -> ForgeRoute:
    """Return what a conversation's git proxy needs: repository, token, branch and log files.

    `base` is the project's part of that. `branch` decides what it may push. It must come from
    the runner's `Holding`, and never from the clone, which the agent controls.
    """
    route = base.copy()
    route["branch"] = find_stem(branch)  # after a merge, it has a number
    route["journal"] = str(channel.locate_record(records.FORGE_JOURNAL))
    route["home"] = str(_locate_home(agent, channel))
    route["chat_mark"] = str(channel.locate_record(records.SERVES_CHAT))
    route["sightings"] = str(channel.locate_record(records.FORGE_SIGHTINGS))
    route["uploads"] = str(channel.locate_record(records.UPLOADS))
    if project := channel.read_record(records.PROJECT).get("name"):
        checks = pull_checks.locate_checks(channel.directory.parent, channel.scope)
        route["checks"] = str(pull_checks.locate_folder(checks, project))
    if follow_up := channel.find_record(records.FOLLOW_UP):
        route["follow_up"] = follow_up
        route["reply_record"] = str(channel.locate_record(records.PULL_REPLY))
    elif channel.has_record(records.FOLLOW_UP):  # damaged, so it gets the stricter rules
        route["is_by_label"] = True
    if issue := channel.find_record(records.ISSUE):
        route["issue"] = issue["number"]
        route["is_by_label"] = issue["by_label"]
        route["issue_record"] = str(channel.locate_record(records.ISSUE))
    elif channel.has_record(records.ISSUE):  # likewise
        route["is_by_label"] = True
    return route


def describe_route(route: ForgeRoute) -> str:
    """Return the note that tells the model what it may push, and which commands it has."""
    if "follow_up" in route:
        return _FOLLOW_UP_NOTE.format(branch=format_branch(route["follow_up"]["branch"]))
    note = _BY_LABEL_NOTE if route.get("is_by_label") else _NOTE
    if "issue" in route:
        note = f"{note} {_ISSUE_NOTE.format(number=route['issue'])}"
        if not route.get("is_by_label"):
            note = f"{note} {_HAND_OVER_NOTE}"
    return note.format(branch=route["branch"])


def share_journals(agent: str, channels: Path) -> None:
    """Copy each conversation's logged pushes to the log of its home directory.

    Release 0.9 did not do that. A conversation that has moved to another home brings no branches
    of the old one along.
    """
    for path in channels.glob(f"*.{records.FORGE_JOURNAL}"):
        home = _locate_home(agent, Channel.of_record(path))
        with contextlib.suppress(OSError):
            entries, _ = journal.read_entries(path)
            home_branches.share_entries(home, home_branches.drop_foreign(home, entries))


def mark_chat(channel: Channel, request: PrepareRequest) -> None:
    """Mark the conversation as serving a chat, if this request is a person's message.

    Such a conversation may push the branches of all that share its home directory, and any other
    only its own. An issue task's never is marked.
    """
    if channel.has_record(records.ISSUE):
        return
    chat = request.origin
    is_automatic = chat.unprompted or chat.one_off or chat.webhook
    if is_automatic or request.approval or channel.has_record(records.SERVES_CHAT):
        return
    with contextlib.suppress(OSError):  # it keeps its own branches
        channel.write_record(records.SERVES_CHAT, {}, flush=False)


async def brief_model(lookups: Lookups, route: ForgeRoute) -> Briefing:
    """Ask the forge about the conversation's latest branches, and return a note for the model.

    It names open pull requests, and pushes by somebody else.
    """
    statuses = await lookups.ask(route, lookups.list_current(route), wants_checks=False)
    notes = []
    for branch, status in statuses.items():
        notes += _describe_branch(route, branch, status)
    has_ended = any(status.has_ended for status in statuses.values())
    return Briefing(join_paragraphs(*notes), has_ended)


def _describe_branch(route: ForgeRoute, branch: str, status: Status) -> list[str]:
    """Return the model's notes on one branch: its open pull request, and somebody else's push."""
    name = format_branch(branch)
    notes = []
    if status.pull and status.is_open and "issue" not in route:  # a task has no unrelated requests
        remote, base = _locate_base(route, route["base"] or status.pull.base)
        note = _IS_OPEN.format(
            number=status.pull.number,
            branch=name,
            own=route["branch"],
            remote=remote,  # with --all, a remote on a closed host would fail the command
            base=format_branch(f"{remote}/{base}"),
        )
        notes.append(note)
    has_ended = status.pull is not None and not status.is_open
    has_others_commit = bool(status.commit) and status.is_ours is False
    if has_others_commit and not has_ended:
        notes.append(_HAS_OTHERS_PUSH.format(branch=name, commit=status.commit[:12]))
    elif not has_ended and _is_moved_back(route, branch, status.commit):
        notes.append(_IS_MOVED_BACK.format(branch=name, commit=status.commit[:12]))
    return notes


def _is_moved_back(route: ForgeRoute, branch: str, head: str) -> bool:
    """Whether the branch is at a commit that Corral pushed before this conversation's last push."""
    entries, _ = journal.read_entries(route["journal"])
    accepted = [one.commit for one in entries if one.branch == branch and one.step is Step.PUSHED]
    pushed = home_branches.read_own_commits(route, branch)
    if not accepted or accepted[-1] not in pushed:
        return False
    return head in pushed[: pushed.index(accepted[-1])]


def _locate_base(route: ForgeRoute, base: str) -> tuple[str, str]:
    """Return the clone's remote that has the base, such as `upstream`, and the branch there."""
    upstream = find_upstream(route, base)
    return (upstream.remote, upstream.branch) if upstream else ("origin", base)


def read_home(channel: Channel) -> str:
    """Return the name of the conversation's home directory, which others may share.

    Without separate homes, all share one.
    """
    return sanitise_file_name(channel.read_record(records.HOME) or SHARED_HOME)


def locate_homes(agent: str, channels: Path) -> Path:
    """Return the folder with the journals of all of the agent's home directories."""
    return (channels / f"branches-{agent}").absolute()


def _locate_home(agent: str, channel: Channel) -> Path:
    """Return the folder with the journals of this conversation's home directory."""
    return locate_homes(agent, channel.directory.parent) / read_home(channel)
