"""One source's side of a hand-off: which folders and agents qualify, and which chats must wait."""

import asyncio
import contextlib
import os
import re
from collections.abc import AsyncIterator
from pathlib import Path

from corral.core.chat.commands import HANDOFF, TAKEBACK
from corral.core.clock import wall_ms
from corral.core.errors import UsageError
from corral.core.text import printable
from corral.core.wire.steering import STEER_ID
from corral.runner.acp.conversation import Conversation
from corral.runner.acp.session.live_session import Session
from corral.runner.acp.source import AcpSource
from corral.runner.acp.tools import mcp
from corral.runner.acp.workplace import Workplace
from corral.runner.adapter_versions import find_update
from corral.runner.handoff import switches
from corral.runner.handoff.locks import TerminalLocks
from corral.runner.handoff.switches import ChatRecord, Offer
from corral.runner.projects.projects import Location
from corral.runner.projects.repositories.repository import find_worktree
from corral.runner.protocol.messages import CHANNEL_BUSY, IN_TERMINAL, PrepareRequest
from corral.runner.protocol.names import DEFAULT_PROJECT
from corral.runner.protocol.plan import build_search_path
from corral.runner.replies.redaction import Secrets
from corral.runner.sandbox.layout import is_within
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from corral.runner.supervision.launcher import Launcher
from corral.runner.vendors.default import Vendor
from corral.runner.vendors.registry import find_handoff_program
from corral.runner.vendors.session_files import SESSION_ID, is_same_folder

TITLE_MAX_CHARS = 80


class Desk:
    """`switching` holds the conversations whose session a chat command is changing."""

    def __init__(self, source: AcpSource, channels: Path, launcher: Launcher) -> None:
        self.source = source
        self.plan = source.plan
        self.channels = channels
        self.launcher = launcher
        self.started_ms = wall_ms()
        self.locks = TerminalLocks(channels / f"terminals-{source.agent}")
        self.switching: set[str] = set()
        self.helpers: set[Conversation] = set()  # which only fork a session
        source.roster.is_in_terminal = self.locks.is_in_use
        for session in self.locks.list_held():  # a terminal outlives the runner
            self.follow_terminal(session)

    @property
    def leaders(self) -> set[int]:
        processes = (helper.connection.process for helper in self.helpers)
        return {process.pid for process in processes if process}

    def admit(self, request: PrepareRequest) -> str | None:
        """Record the request's chat, and return a refusal if it must wait. Raises `OSError`."""
        order = request.order
        is_ours = request.approval == STEER_ID and order.last_command in (HANDOFF, TAKEBACK)
        if request.approval is not None and not is_ours:
            return None  # a terminal waits for the turn that this continues
        channel = self.source.find_channel(request.session)
        switches.finish_switch(channel, self.source.projects)
        with contextlib.suppress(OSError):  # the next message tries again
            self._record_chat(channel, request)
        call = order.only_call
        is_harmless = call and (call.command is TAKEBACK or call.command.is_for_any_sender)
        if not is_harmless and self.find_holder(request):
            return IN_TERMINAL
        warm = self.source.find_conversation(request.session)
        has_turn = warm is not None and warm.has_turn
        interrupts = order.last_command is HANDOFF and has_turn
        return CHANNEL_BUSY if interrupts or request.session in self.switching else None

    def find_holder(self, request: PrepareRequest) -> str | None:
        """Return the conversation whose terminal has this request's session, or its clone."""
        held = self.locks.list_held()
        if request.session in held:
            return request.session
        if not held:
            return None
        location = self.source.locate_workplace(request).location
        if location.branch:  # only a clone has one
            for session, directory in held.items():
                if directory == location.directory:
                    return session
        return None

    def follow_terminal(self, session: str) -> None:
        """Follow the pull requests that the conversation's terminal opens."""
        if follower := self.source.follower:
            channel = self.source.find_channel(session)
            follower.watch_terminal(channel, lambda: session in self.locks.list_held())

    def read_chat(self, session: str) -> ChatRecord:
        if chat := self.source.find_channel(session).find_record(switches.CHAT):
            return chat
        raise UsageError("there is no such conversation")

    def locate_chat(self, chat: ChatRecord) -> Workplace:
        switches.finish_switch(self.source.find_channel(chat.session), self.source.projects)
        return self.source.locate_workplace(chat.build_request(self.source.name))

    def find_vendor(self) -> tuple[Vendor, tuple[str, ...]]:
        """Return the agent's vendor, and its command without the adapter's arguments."""
        program = find_handoff_program(self.plan.command)
        if program is None:
            raise UsageError(f"hand-off needs Claude or Codex, and {self.source.agent} is neither")
        vendor, command = program
        self._check_version(vendor)
        return vendor, command

    @contextlib.asynccontextmanager
    async def start_helper(
        self, workplace: Workplace, request: PrepareRequest
    ) -> AsyncIterator[Session]:
        """Run a process of the agent that only forks a session."""
        helper = Conversation(
            self.source.agent,
            self.plan,
            workplace.channel,
            self.launcher,
            on_exit=lambda _: None,
            workplace=workplace,
        )
        self.helpers.add(helper)
        try:
            await helper.connect(request)
            yield helper.session
        finally:
            helper.close().add_done_callback(lambda _: self.helpers.discard(helper))
            await asyncio.shield(helper.close())

    def locate_folder(self, folder: Path) -> Location:
        if location := self.find_location(folder):
            return location
        problem = f"{printable(folder)} is not a folder that {self.source.agent} shares with you"
        raise UsageError(problem)

    def check_recipient(self, person: str, location: Location) -> None:
        homes = self.launcher.homes
        if homes and not location.project and person != homes.plan.owner:
            problem = f"only {self.source.agent}'s owner works in {printable(location.directory)}"
            raise UsageError(problem, hint="hand off from a shared project, or to the owner")

    def find_location(self, folder: Path) -> Location | None:
        """Return the nearest of the agent's folders that has this one, if it may work there.

        The agent never starts in a subfolder, where the rules of its own folder would not apply.
        """
        real = Path(os.path.realpath(folder))
        self._check_worktree(real)
        sandbox = self.launcher.sandbox
        closed = (*sandbox.plan.frozen, *sandbox.plan.hidden) if sandbox else ()
        barriers = [Path(os.path.realpath(path)) for path in closed]
        for above in (real, *real.parents):
            for name, project in self.plan.projects.items():
                if project["checkout"] == "shared" and is_same_folder(project["path"], above):
                    return Location(name, Path(project["path"]))
            if above in barriers:
                return None
            if is_same_folder(self.plan.working_directory, above):
                frozen = [path.resolve() for path in sandbox.plan.frozen] if sandbox else []
                is_open = not is_within(above, frozen)
                return Location("", Path(self.plan.working_directory or "")) if is_open else None
        return None

    def propose_project(self, folder: Path) -> tuple[str, Path]:
        """Return the name and path of the project that would share a folder."""
        for above in (folder, *folder.parents):
            for name, project in self.plan.projects.items():
                if project["checkout"] != "shared" and is_same_folder(project["path"], above):
                    return name, above
        return self._propose_name(folder), folder

    def locate_sessions(self, channel: Channel) -> Path:
        vendor, _command = self.find_vendor()
        plan, _launcher = self.launcher.enter_home(self.plan, channel)
        return vendor.locate_sessions(plan.environment)

    def list_session_files(self, channel: Channel, session_id: str) -> list[Path]:
        if not SESSION_ID.fullmatch(session_id):
            return []
        vendor, _command = self.find_vendor()
        return vendor.list_session_files(self.locate_sessions(channel), session_id)

    def read_last_prompt(self, channel: Channel, session_id: str) -> str:
        vendor, _command = self.find_vendor()
        for file in self.list_session_files(channel, session_id):
            if prompt := vendor.read_last_prompt(file):
                return self.shorten_title(prompt)
        return ""

    def shorten_title(self, title: str) -> str:
        plan = self.plan
        secrets = Secrets(plan.environment, mcp.list_secret_files(plan), plan.mcp_servers)
        secrets.reload()
        line = " ".join(secrets.redact(title.encode(errors="replace")).decode().split())
        if len(line) > TITLE_MAX_CHARS:
            return f"{line[:TITLE_MAX_CHARS]}…"
        return line or "untitled"

    def read_offer(self, person: str) -> Offer | None:
        offer = self._find_mailbox(person).find_record(switches.OFFER)
        if offer and offer.is_expired:
            self.remove_offer(person)
            return None
        return offer

    def store_offer(self, person: str, offer: Offer) -> None:
        self.channels.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._find_mailbox(person).write_record(switches.OFFER, offer, flush=True)

    def remove_offer(self, person: str) -> None:
        self._find_mailbox(person).remove_records(records.OFFER, records.SOLE_USER)

    def mark_sole_user(self, person: str, offer: Offer) -> None:
        """Store that nobody else may use the agent when this offer is made."""
        self._find_mailbox(person).write_record(switches.SOLE_USER, offer, flush=True)

    def is_for_sole_user(self, person: str, offer: Offer) -> bool:
        return self._find_mailbox(person).find_record(switches.SOLE_USER) == offer

    def _find_mailbox(self, person: str) -> Channel:
        """Return the holder of a person's offer. No conversation uses this channel."""
        return self.source.find_channel(f"{self.source.agent}\noffer\n{person}")

    def _record_chat(self, channel: Channel, request: PrepareRequest) -> None:
        origin = request.origin
        is_single_run = origin.one_off and origin.issue is None
        if is_single_run or channel.has_record(records.CHAT):
            return
        owner = os.fsdecode(request.sender or b"")
        name = os.fsdecode(request.channel or b"")
        chat = ChatRecord(request.session, name, owner, origin.place, origin.group)
        self.channels.mkdir(mode=0o700, parents=True, exist_ok=True)
        channel.write_record(switches.CHAT, chat, flush=True)

    def _check_worktree(self, real: Path) -> None:
        """Refuse a worktree below the folder in which the agent would start."""
        worktree = find_worktree(real)
        if worktree is None:
            return
        own = [self.plan.working_directory, *(one["path"] for one in self.plan.projects.values())]
        for above in (real, *real.parents):
            if not any(is_same_folder(path, above) for path in own):
                continue
            if above.is_relative_to(worktree):
                return
            raise UsageError(
                f"the session works in the git worktree {printable(worktree)}, "
                f"but {self.source.agent} would work on other files, in {printable(above)}",
                hint="commit the work, and ask in the chat to continue from its branch",
            )

    def _check_version(self, vendor: Vendor) -> None:
        search_path = build_search_path(self.plan, self.launcher.directory)
        if hint := find_update(self.plan.command, search_path, vendor.handoff_version_min):
            problem = f"{self.source.agent}'s {vendor.program} is too old for a hand-off"
            raise UsageError(problem, hint=hint)

    def _propose_name(self, folder: Path) -> str:
        words = re.findall("[a-z][a-z0-9]*", folder.name.lower())
        name = "-".join(words)[:24] or "desk"
        while name in (*self.plan.projects, DEFAULT_PROJECT):
            name += "2"
        return name
