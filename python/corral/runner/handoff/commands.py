"""Run `!handoff` and `!takeback`. Neither calls a model."""

import os
import sys
from pathlib import Path
from typing import Final

from corral.core.chat.commands import TAKEBACK
from corral.core.crashpoints import crashpoint, register
from corral.core.errors import UsageError
from corral.runner.acp.session.forks import FROM_TERMINAL, TERMINAL_FOLDER
from corral.runner.acp.workplace import Workplace
from corral.runner.handoff import folder_work, session_copy, switches
from corral.runner.handoff.desk import Desk
from corral.runner.handoff.switches import Bookmark, Offer
from corral.runner.projects.repositories.git import CommandError
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.protocol.names import DEFAULT_PROJECT
from corral.runner.replies.choices import escape, format_name
from corral.runner.sandbox.confinement import Grant
from corral.runner.vendors.session_files import is_same_folder

COPIED = register("handoff.session.copied", "the agent has the terminal's files, and no fork yet")
FORKED = register("handoff.session.forked", "a fork exists; its id is not stored")
TAKEN_BACK = register("handoff.session.taken", "the chat has its fork; the terminal's lock remains")

NO_OFFER: Final = (
    "No session is offered to you here. The owner offers one with `corral handoff` in a terminal, "
    "and only to a direct chat."
)
SWITCHED: Final = "the chat has switched to another conversation"


class ChatCommand:
    """Methods return the reply, and raise `UsageError`, `AgentError` and `OSError`."""

    def __init__(self, desk: Desk, request: PrepareRequest) -> None:
        self._desk = desk
        self._source = desk.source
        self._request = request
        self._sender = os.fsdecode(request.sender or b"")
        self._channel = desk.source.find_channel(request.session)
        self._is_direct = bool(request.origin.place) and not request.origin.group

    async def run(self) -> str:
        request = self._request
        call = request.order.only_call
        if request.origin.unprompted or request.files or call is None:
            raise UsageError("a person must send this command, in a message of its own")
        self._desk.find_vendor()  # raises if the agent does not support hand-offs
        if call.command is TAKEBACK:
            return await self._take_back()
        if not self._is_direct:
            return NO_OFFER
        offer = self._desk.read_offer(self._sender)
        earlier = switches.list_earlier(self._channel)
        if earlier and self._desk.read_chat(request.session).owner != self._sender:
            earlier = []
        numbered = {str(number): bookmark for number, bookmark in enumerate(earlier, 1)}
        match call.argument.lower().rstrip(".!").split():
            case ["accept" | "yes"] if offer:
                return await self._accept(offer)
            case ["decline" | "no"] if offer:
                self._desk.remove_offer(self._sender)
                return "Declined. This conversation goes on."
            case ["back"] if earlier:
                return await self._return_to(earlier[0])
            case ["back", number] if number in numbered:
                return await self._return_to(numbered[number])
            case ["back", *_]:
                first = "There is no such earlier conversation."
            case _:
                first = offer.compose_notice() if offer else NO_OFFER
        lines = [f"{number}. {self._describe(bookmark)}" for number, bookmark in numbered.items()]
        heading = "\n`!handoff back NUMBER` returns to an earlier conversation:\n"
        return "\n".join([first, heading, *lines]) if lines else first

    async def _accept(self, offer: Offer) -> str:
        location = self._desk.locate_folder(Path(offer.folder))
        if homes := self._desk.launcher.homes:
            is_foreign = not location.project and homes.locate_directory(self._channel)
            if is_foreign or not homes.is_personal(self._channel):
                raise UsageError(
                    "this chat does not use your own home; accept in a new direct chat"
                )
        await self._copy_session(offer)
        crashpoint(COPIED)
        workplace = Workplace(self._desk.plan, self._channel, location)
        forked = await self._fork(workplace, offer.session_id)
        first_session = self._source.locate_workplace(self._request).location.first_session
        choices = {FROM_TERMINAL: "yes", switches.TITLE: offer.title}
        is_below = not is_same_folder(offer.folder, location.directory)
        if is_below:
            choices[TERMINAL_FOLDER] = offer.folder
        had_session = self._channel.session_id() is not None
        work = await folder_work.build_records(self._desk, self._sender, offer, workplace)
        initial = {"choices": choices} | {str(name): content for name, content in work.items()}
        bookmark = Bookmark(forked, location.project, first_session, initial)
        await self._switch(bookmark)
        self._desk.remove_offer(self._sender)
        reply = (
            f"This chat now continues {offer.describe()}. It is a copy, so the terminal's session "
            "stays as it is. The files are the same, and this chat's permission settings apply."
        )
        if is_below:
            reply += f" The agent works from {format_name(str(location.directory))}."
        way_back = "`!handoff back` returns to the earlier conversation."
        return f"{reply}\n\n{way_back}" if had_session else reply

    async def _return_to(self, target: Bookmark) -> str:
        await self._switch(target)
        return f"This chat is back in {self._describe(target)}. `!handoff back` switches again."

    def _describe(self, bookmark: Bookmark) -> str:
        """Several copies of one session have the same title."""
        prompt = self._desk.read_last_prompt(self._channel, bookmark.session_id)
        ending = f", last asked “{escape(prompt)}”" if prompt else ""
        return bookmark.describe() + ending

    async def _switch(self, target: Bookmark) -> None:
        source = self._source
        if warm := source.find_conversation(self._request.session):
            warm.retire(SWITCHED if warm.late.would_interrupt(exited=False) else "")
        await source.roster.wait_for_closing()
        current = source.locate_workplace(self._request).location
        switches.commit_switch(self._channel, current, target)
        switches.finish_switch(self._channel, source.projects)
        source.projects.record_choice(
            self._channel, self._request, target.project or DEFAULT_PROJECT
        )

    async def _take_back(self) -> str:
        desk = self._desk
        holder = desk.find_holder(self._request)
        if holder is None:
            return "This conversation is not open in a terminal."
        chat = desk.read_chat(holder)
        if not (self._is_direct or self._request.origin.admin or self._sender == chat.owner):
            owner = format_name(chat.owner)
            return f"Only {owner}, who began this conversation, or a room admin can take it back."
        # A conversation that `!new` has replaced gives up only its clone.
        if holder == self._request.session and desk.locks.list_held().get(holder):
            forked = await self._fork(desk.locate_chat(chat), self._channel.session_id() or "")
            self._channel.commit_session_id(forked)
            crashpoint(TAKEN_BACK)
        desk.locks.revoke(holder)
        return (
            "Taken back from the terminal. What is said there from now on stays there, "
            "but it can still change the same files."
        )

    async def _fork(self, workplace: Workplace, session_id: str) -> str:
        """Fork in a process of its own, so that a failure leaves the conversation as it is."""
        async with self._desk.start_helper(workplace, self._request) as session:
            forked = await session.fork(session_id)
        crashpoint(FORKED)
        return forked

    async def _copy_session(self, offer: Offer) -> None:
        """Give the agent the session's files, unless it uses the terminal's own folder."""
        desk = self._desk
        vendor, _ = desk.find_vendor()
        origin = Path(offer.root)
        files = vendor.list_session_files(origin, offer.session_id)
        if not files:
            raise UsageError("the terminal's session no longer exists")
        plan, launcher = desk.launcher.enter_home(desk.plan, self._channel)
        root = vendor.locate_sessions(plan.environment)
        sandbox = launcher.sandbox
        if sandbox is not None and root.is_relative_to(sandbox.plan.home):
            home = sandbox.plan.home
        else:
            root = root.resolve()
            if root == origin:
                return
            home = root.parent
        folder = root.relative_to(home)
        names = [str(file.relative_to(origin)) for file in files]
        command = [
            sys.executable,
            "-IS",
            session_copy.__file__,
            str(origin),
            str(home),
            str(folder),
            *names,
        ]
        try:
            await self._source.git.enter_home(self._channel).run(
                *command, grant=Grant(readable=files)
            )
        except CommandError as error:
            problem = "the session could not be copied to the agent's home"
            cause = "a folder there may be a symbolic link, or the disk is full"
            raise UsageError(f"{problem}: {cause}") from error
