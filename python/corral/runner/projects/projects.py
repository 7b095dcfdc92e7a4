"""Decide where a conversation works, and run `!project`. Senders choose a name, never a path.

The choice is stored for the channel, and for its chat's place, where the channel after `!new`
finds it. Agents store a session under its directory, so another project is another session.

A change of the settings moves no conversation: it keeps its clone, or else waits for a new choice.
"""

import contextlib
import os
from pathlib import Path
from typing import NamedTuple

from corral.core.crashpoints import crashpoint
from corral.core.system.mounts import is_usable_folder
from corral.core.text import storable
from corral.runner import crashpoints
from corral.runner.projects.checkouts import Checkouts
from corral.runner.projects.clones.clone_requests import CloneRequest, FindIdentity
from corral.runner.projects.environment_script import ScriptFailures
from corral.runner.projects.lineage import (
    Holding,
    Lineage,
    find_first_session,
    name_branch,
)
from corral.runner.projects.rights import find_denial
from corral.runner.protocol.messages import PrepareRequest, RunOutcome
from corral.runner.protocol.names import DEFAULT_PROJECT, apply_prefix
from corral.runner.protocol.orders import Order
from corral.runner.protocol.plan import AcpPlan
from corral.runner.replies.choices import Choice, escape, find_choice, format_choices
from corral.runner.replies.outcome import AgentError
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from corral.runner.vendors.session_files import is_same_folder


class Location(NamedTuple):
    """`project` is empty outside any project. `branch` is set for a checkout."""

    project: str
    directory: Path
    branch: str = ""
    first_session: str = ""  # of the lineage, if the conversation has replaced another

    def build_record(self) -> records.Project:
        """`shared` is a shared project's path."""
        is_shared = self.project and not self.branch
        return {"name": self.project, "shared": str(self.directory) if is_shared else ""}


def is_choice(request: PrepareRequest) -> bool:
    """Whether a request accepts its project as it is now. A person must ask for no work with it."""
    has_work = request.order.text or request.files
    return bool(request.order.project) and (request.origin.unprompted or not has_work)


class Projects:
    """The projects of one source. Methods raise `AgentError` and `OSError`, except `locate`."""

    def __init__(
        self,
        plan: AcpPlan,
        checkouts: Checkouts,
        agent: str = "",
        find_identity: FindIdentity | None = None,
    ) -> None:
        self.git = checkouts.git
        self.script_failures = ScriptFailures(plan.projects)
        self.agent = agent
        self._plan = plan
        self._find_identity = find_identity
        self._checkouts = checkouts

    def find_name(self, answer: str | None) -> str | None:
        """Return the project that a sender has named, or `DEFAULT_PROJECT`."""
        if answer and answer.lower() == DEFAULT_PROJECT:
            return DEFAULT_PROJECT
        choice = find_choice(self._list_choices(), answer or "")
        return choice.value if choice else None

    def has_token(self, project: str) -> bool:
        return project in self._plan.forges

    def locate(self, channel: Channel, request: PrepareRequest) -> Location:
        """Return where this request runs."""
        order = request.order
        first = find_first_session(self.agent, channel, request)
        lineage = Lineage(channel, first)
        name = self.find_name(order.project)
        if name is None:
            name = self._read_current(channel, request, order.clears, lineage)
        if name == DEFAULT_PROJECT:
            name = self._plan.default_project or ""
        project = self._plan.projects.get(name)
        if project is None:  # `prepare` refuses a project that is gone
            directory = None if name else self._locate_working_directory(channel)
            return Location(name, Path(directory or channel.directory), first_session=first)
        checkout = self.locate_clone(channel, name, first)
        if project["checkout"] == "shared":
            shared = Location(name, Path(project["path"]), first_session=first)
            has_clone = os.path.lexists(checkout) and self._read_shared(channel, shared) == ""
            is_chosen = is_choice(request) and self.find_name(order.project)
            if is_chosen or not has_clone:
                return shared
        branch = lineage.read_holding(name).branch
        if _read_name(channel) != name and not os.path.lexists(checkout):
            branch = apply_prefix(branch, project)  # as it will be named
        return Location(name, checkout, branch, first)

    def locate_clone(self, channel: Channel, project: str, first_session: str) -> Path:
        """A session from a clone with a long path gets the replacement there, or it would end."""
        entry = self._locate_entry(channel, project, first_session)
        if not os.path.lexists(entry):
            has_session = channel.has_record(records.SESSION) and _read_name(channel) == project
            was_shared = channel.read_record(records.PROJECT).get("shared")
            if has_session and not was_shared and not _has_short_clone(channel, project):
                return entry
        return self._checkouts.paths.locate(entry)

    def _locate_entry(self, channel: Channel, project: str, first_session: str) -> Path:
        return self._checkouts.paths.locate_entry(project, Lineage(channel, first_session).id)

    async def take_over(self, channel: Channel, location: Location) -> Holding:
        """Hold the lineage's clone. The agent of its last holder must have stopped.

        A clone without unfinished work is set aside, so that `!new` starts from the current source.
        """
        lineage = Lineage(channel, location.first_session)
        holding = lineage.read_holding(location.project)
        holder = channel.directory.name
        if holding.holder == holder and not holding.news:
            return holding
        work = await self._checkouts.describe_work(location.directory)
        if work or holding.holder == holder:
            holding = Holding(holder, holding.branch, work)
        else:
            self._checkouts.set_aside(location.directory)
            holding = Holding(holder, name_branch(channel))
        lineage.write_holding(location.project, holding)
        crashpoint(crashpoints.HANDED_OVER)
        return holding

    async def prepare(self, channel: Channel, location: Location, *, is_chosen: bool) -> str:
        """Make sure that the directory exists. Return a note if a clone is gone or left behind."""
        if not location.project:
            return ""
        project = self._plan.projects.get(location.project)
        has_clone = location.branch and is_usable_folder(location.directory)
        denial = find_denial(project) if project and not has_clone else None
        if denial:
            detail = f"the project {location.project} {denial.problem}; ask the operator"
            raise AgentError(RunOutcome.START_FAILED, detail, f"{denial.path} {denial.problem}")
        is_missing = not (location.branch or is_usable_folder(location.directory))
        if project is None or is_missing:
            detail = f"the project {location.project} is not available; choose one with !project"
            raise AgentError(RunOutcome.START_FAILED, detail)
        change = self.describe_change(channel, location)
        if change and not is_chosen:
            raise AgentError(RunOutcome.START_FAILED, change)
        if not location.branch:
            if change and self._has_clone(channel, location):
                return "Any work in the earlier clone stays there; `corral clones` lists it."
            return ""
        if not has_clone:
            Lineage(channel, location.first_session).remove_merge(location.project)
        was_here = _read_name(channel) == location.project and not change
        homes = self.git.homes
        request = CloneRequest(
            project,
            location.directory,
            location.branch,
            find_identity=self._find_identity,
            is_replacement=was_here and not _is_new_task(channel),
            forge=self._plan.forges.get(location.project),
            session=channel.session,
            is_for_guest=homes is not None and homes.locate_directory(channel) is not None,
            is_follow_up=channel.has_record(records.FOLLOW_UP),
            is_for_issue=channel.has_record(records.ISSUE),
        )
        entry = self._locate_entry(channel, location.project, location.first_session)
        is_new = not os.path.lexists(location.directory)  # noqa: ASYNC240  no threads
        description = await self._checkouts.provide(request, entry)
        if entry != location.directory and not _has_short_clone(channel, location.project):
            channel.write_record(records.SHORT_CLONE, location.project, flush=True)
        if is_new:
            channel.create()
            channel.write_record(
                records.CLONE_DESCRIPTION, {location.project: description}, flush=False
            )
            if was_here and channel.session_id():
                return "The earlier checkout was removed. This is a new clone of the project."
        return ""

    def describe_change(self, channel: Channel, location: Location) -> str:
        """Return why the chat must choose its project again, or nothing."""
        name = location.project
        if name not in self._plan.projects:
            return ""
        is_shared = self._plan.projects[name]["checkout"] == "shared"
        # Agents can write a shared project, so it is never cloned.
        has_lost_clone = is_shared and location.branch and not is_usable_folder(location.directory)
        if not (has_lost_clone or self._has_moved(channel, location)):
            return ""
        place = "another directory, which is shared and no clone" if is_shared else "a clone"
        return (
            f"the project has changed, so this chat would work in {place}; "
            f"to start a new conversation there, send only `!project {name}`"
        )

    def mark_used(self, location: Location) -> None:
        if location.branch:
            with contextlib.suppress(OSError):
                self._checkouts.mark_used(location.directory)

    def record(self, channel: Channel, location: Location) -> bool:
        """Tie the channel to the location. Return whether that has ended a session elsewhere."""
        had_session = False
        if _read_name(channel) != location.project or self._has_moved(channel, location):
            had_session = channel.session_id() is not None
            channel.clear_session()  # first: a session must never be loaded in another directory
        self.store_record(channel, location.first_session, location.build_record())
        return had_session

    def store_record(self, channel: Channel, first_session: str, record: records.Project) -> None:
        stays_outside = not (record.get("name") or _read_name(channel))
        if stays_outside or record == channel.read_record(records.PROJECT):
            return
        channel.create()
        Lineage(channel, first_session).join(record)
        channel.write_record(records.PROJECT, record, flush=True)

    def record_choice(self, channel: Channel, request: PrepareRequest, name: str) -> None:
        """Store a sender's choice for the chat's later conversations."""
        place = channel.find_place(request.origin.place)
        if place is not channel:
            channel.create()  # and its parent
            place.write_record(records.PROJECT, records.Project(name=name), flush=True)
        crashpoint(crashpoints.PROJECT_CHOSEN)

    async def find_current(self, location: Location) -> Location:
        """Return the location for display, with the branch that the agent may have switched to."""
        if not (location.branch and is_usable_folder(location.directory)):
            return location
        branch = await self._checkouts.read_branch(location.directory)
        return location._replace(branch=storable(branch).replace("`", "'") or location.branch)

    def describe_location(self, location: Location) -> str:
        if not location.project:
            return "This conversation is in no project."
        where = f"This conversation works on **{escape(location.project)}**"
        if location.branch:
            return f"{where}, in its own clone, on the branch `{location.branch}`."
        if location.project not in self._plan.projects:
            return f"{where}, which is no longer available."
        return f"{where}, in a directory that other conversations share."

    def format_list(self, location: Location, order: Order) -> str:
        """Return the reply to a `!project` that names none of the projects."""
        paragraphs = []
        if order.project:
            paragraphs.append("There is no such project, so nothing was done.")
        if location.project or self._plan.projects:
            paragraphs.append(self.describe_location(location))
        if self._plan.projects:
            paragraphs.append(format_choices(self._list_choices()))
            paragraphs.append(
                "Choose one with `!project NAME`. Any further text is its first message."
            )
        else:
            paragraphs.append("The operator has named no projects for this agent.")
        if location.project and not self._plan.default_project:
            paragraphs.append(f"`!project {DEFAULT_PROJECT}` leaves the project.")
        return "\n\n".join(paragraphs)

    def _locate_working_directory(self, channel: Channel) -> Path | str | None:
        if not self._plan.working_directory:  # the conversation has its own, in any home
            return None
        own = self.git.homes.locate_directory(channel) if self.git.homes else None
        return own or self._plan.working_directory

    def _read_current(
        self, channel: Channel, request: PrepareRequest, clears: bool, lineage: Lineage
    ) -> str:
        """Return the project of a request that names none. It is empty outside any project."""
        if name := _read_name(channel):
            return name
        if channel.has_record(records.SESSION) and not clears:  # it began outside any project
            return ""
        if name := _read_name(channel.find_place(request.origin.place)):
            return name
        # The default has changed since, or a room upgrade has changed the place.
        name = lineage.read_latest_project().get("name", "")
        if name in self._plan.projects:
            checkout = self._checkouts.locate(name, lineage.id)
            if os.path.lexists(checkout):
                return name
        return DEFAULT_PROJECT

    def _read_shared(self, channel: Channel, location: Location) -> str | None:
        """Return where the chat last worked on the project: "" in a clone, and None if unknown."""
        lineage = Lineage(channel, location.first_session)
        record = channel.read_record(records.PROJECT) or lineage.read_latest_project()
        if record.get("name") == location.project:
            if "shared" in record:
                return record["shared"]
            if channel.read_record(records.START):  # up to 0.7, the only sign of a shared directory
                return None
        return "" if self._has_clone(channel, location) else None

    def _has_clone(self, channel: Channel, location: Location) -> bool:
        lineage = Lineage(channel, location.first_session)
        return os.path.lexists(self._checkouts.locate(location.project, lineage.id))

    def _has_moved(self, channel: Channel, location: Location) -> bool:
        before = self._read_shared(channel, location)
        if before in (None, location.build_record()["shared"]):
            return False
        return not (before and is_same_folder(before, location.directory))

    def _list_choices(self) -> list[Choice]:
        return [
            Choice(name, name, project["description"])
            for name, project in self._plan.projects.items()
        ]


def _is_new_task(channel: Channel) -> bool:
    """Whether an issue task has never had a clone. Unlike a chat, it has its project by then."""
    had_clone = channel.has_record(records.CLONE_DESCRIPTION) or channel.has_record(records.SESSION)
    return channel.has_record(records.ISSUE) and not had_clone


def _has_short_clone(channel: Channel, project: str) -> bool:
    return channel.read_record(records.SHORT_CLONE) == project


def _read_name(channel: Channel) -> str:
    """A damaged record names a project that does not exist, and so leads to no other directory."""
    if not channel.has_record(records.PROJECT):
        return ""
    return channel.read_record(records.PROJECT).get("name", "(unknown)")
