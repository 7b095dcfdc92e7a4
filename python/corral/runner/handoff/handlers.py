"""The requests of `corral handoff` and `corral resume`, on the runner's `desk.sock`."""

import asyncio
import contextlib
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

from corral.core.clock import wall_ms
from corral.core.control_socket import Handler, Request
from corral.core.crashpoints import crashpoint, register
from corral.core.errors import UsageError
from corral.core.system.mounts import is_usable_folder
from corral.runner.acp.session import forks
from corral.runner.acp.workplace import Workplace
from corral.runner.handoff import setup_answers
from corral.runner.handoff.desk import Desk
from corral.runner.handoff.switches import CHAT, ChatRecord, Offer
from corral.runner.network.plan import Egress
from corral.runner.projects.environment_script import Agent, build_wrapper
from corral.runner.protocol.plan import TOKEN_VARIABLE, agent_environment
from corral.runner.replies.outcome import AgentError
from corral.runner.storage import records
from corral.runner.storage.directories import Channel, DamagedRecordError
from corral.runner.vendors.session_files import SESSION_ID

OFFERED = register("handoff.offer.stored", "an offer is stored; the chat was not told")
LENT = register("handoff.session.lent", "a session is marked for a terminal, which has not started")

CHATS_MAX: Final = 200
FORK_TIMEOUT_S: Final = 25.0  # `corral resume` waits 30 s
MOVED: Final = "the conversation was opened in a terminal"


class DeskHandlers:
    """`reload` reads the agent's variables again."""

    def __init__(self, desk: Desk, reload: Callable[[], None]) -> None:
        self._desk = desk
        self._reload = reload

    def table(self) -> dict[str, Handler]:
        return {
            "describe": self.describe_agent,
            "check": self.check_folder,
            "offer": self.store_offer,
            "chats": self.list_chats,
            "lend": self.lend_session,
        }

    async def describe_agent(self, _: Request) -> dict[str, object]:
        """Name the agent's vendor, if the agent can take part in a hand-off."""
        self._reload()
        vendor, _command = self._desk.find_vendor()
        return {
            "vendor": vendor.keyword,
            "channels": str(self._desk.channels),
            "has_homes": self._desk.launcher.homes is not None,
        }

    async def check_folder(self, request: Request) -> dict[str, object]:
        """For a `folder` that is not shared, return the project that would share it."""
        folder = Path(str(request["folder"]))
        if self._desk.find_location(folder):
            return {}
        name, path = self._desk.propose_project(folder)
        return {"project": name, "path": str(path)}

    async def store_offer(self, request: Request) -> dict[str, object]:
        """Replace the offer to `person`, and return the text for their chat."""
        # These two raise if the agent or the folder does not qualify.
        await self.describe_agent(request)
        location = self._desk.locate_folder(Path(str(request["folder"])))
        self._desk.check_recipient(str(request["person"]), location)
        session_id = _check_id(request["session_id"])
        title = self._desk.shorten_title(str(request["title"]))
        offer = Offer(session_id, title, str(request["folder"]), str(request["root"]), wall_ms())
        self._desk.store_offer(str(request["person"]), offer)
        if request.get("is_sole_user") is True:
            self._desk.mark_sole_user(str(request["person"]), offer)
        crashpoint(OFFERED)
        return {"notice": offer.compose_notice()}

    async def list_chats(self, _: Request) -> dict[str, object]:
        """List the conversations that have a session, and that `!new` has not replaced."""
        self._reload()
        desk = self._desk
        vendor, _command = desk.find_vendor()
        rows = []
        for chat in self._read_recent_chats():
            workplace = desk.locate_chat(chat)
            row = {"key": chat.session, "owner": chat.owner, "group": chat.group}
            session_id = workplace.channel.session_id() or ""
            if SESSION_ID.fullmatch(session_id):
                where = workplace.location.project or str(workplace.directory)
                if issue := workplace.channel.find_record(records.ISSUE):
                    where = f"{where}, issue {issue['number']}"
                plan, _launcher = desk.launcher.enter_home(desk.plan, workplace.channel)
                row["root"] = str(vendor.locate_sessions(plan.environment))
                rows.append(row | {"session_id": session_id, "where": where})
        root = str(vendor.locate_sessions(desk.plan.environment))
        locks = str(desk.locks.folder)
        return {"vendor": vendor.keyword, "root": root, "locks": locks, "chats": rows}

    async def lend_session(self, request: Request) -> dict[str, object]:
        """Return the terminal's command, or what it waits for. `inode` is that of its lock."""
        desk = self._desk
        chat = desk.read_chat(str(request["key"]))
        if not desk.locks.is_held_by(chat.session, request["inode"]):
            raise UsageError("the conversation was taken back in its chat")
        workplace = desk.locate_chat(chat)
        try:
            workplace.channel.check_records(*records.LIMITS, *records.LIMITS_OF_SESSION)
        except DamagedRecordError as error:
            raise UsageError(f"the conversation cannot be resumed: {error}") from None
        warm = desk.source.find_conversation(chat.session)
        if chat.session in desk.switching or (warm and warm.has_turn):
            return {"waits_for": "answer" if warm and warm.question else "turn"}
        launch = self._describe_launch(chat, workplace)  # an error must stop no background work
        if warm:
            warm.retire(MOVED if warm.late.would_interrupt(exited=False) else "")
        if desk.source.roster.has_process(workplace.channel):
            return {"waits_for": "adapter"}
        if self._has_other_branch(workplace):
            await self._keep_own_branch(chat, workplace)
            return {"waits_for": "adapter"}
        forks.mark_lent(workplace.channel)
        desk.locks.mark_open(chat.session, workplace.directory)
        desk.follow_terminal(chat.session)
        crashpoint(LENT)
        return launch

    def _has_other_branch(self, workplace: Workplace) -> bool:
        """Whether the terminal would open another terminal's branch, without the chat's turns."""
        session_id = workplace.channel.session_id() or ""
        if forks.is_lent(workplace.channel, session_id):
            return False
        vendor, _command = self._desk.find_vendor()
        files = self._desk.list_session_files(workplace.channel, session_id)
        if not files:
            return False
        visit = vendor.find_visit(files[0])
        return bool(visit and visit.own_reply)

    async def _keep_own_branch(self, chat: ChatRecord, workplace: Workplace) -> None:
        desk = self._desk
        forked = ""
        desk.switching.add(chat.session)
        try:
            with contextlib.suppress(AgentError, OSError):  # includes the timeout
                async with (
                    asyncio.timeout(FORK_TIMEOUT_S),
                    desk.start_helper(workplace, chat.build_request(desk.source.name)) as session,
                ):
                    forked = await session.leave_visited()
        finally:
            desk.switching.discard(chat.session)
        if not forked:
            problem = "another terminal has opened this conversation"
            raise UsageError(problem, hint="send a message in the chat first")

    def _describe_launch(self, chat: ChatRecord, workplace: Workplace) -> dict[str, object]:
        self._reload()
        desk = self._desk
        vendor, program = desk.find_vendor()
        session_id = _check_id(workplace.channel.session_id())
        if not is_usable_folder(workplace.directory):
            hint = "send a message in the chat first; that replaces a removed clone"
            raise UsageError("the conversation's folder is gone", hint=hint)
        request = chat.build_request(desk.source.name)
        plan, launcher = desk.launcher.enter_home(desk.plan, workplace.channel)
        variables = agent_environment(plan, desk.source.agent, request, "")
        del variables[TOKEN_VARIABLE]  # the terminal is no run, and outlives the runner
        variables |= workplace.list_variables()
        if desk.plan.shared_memory is not None:
            vendor.configure_memory(variables, shared=desk.plan.shared_memory)
        environment = {os.fsdecode(key): os.fsdecode(value) for key, value in variables.items()}
        command = [*program, *vendor.list_resume_arguments(session_id, environment)]
        workplace.channel.create()
        agent = Agent(command, environment, workplace.directory)
        wrapper = build_wrapper(plan.projects.get(workplace.location.project), agent, "terminal")
        if chat.place and workplace.location.project in plan.forges:
            from corral.runner.forge.conversations import mark_chat

            mark_chat(workplace.channel, request)  # after a hand-off, it may have had no request
        sandbox = launcher.sandbox
        if sandbox and (grant := workplace.prepare_grant(sandbox)):
            sandbox.check()
            confined = sandbox.confine(command, environment["PATH"], workplace.directory, grant)
            sandbox_prefix = confined[: -len(command)]
            command = [*setup_answers.build_prefix(vendor), *wrapper, *command]
            forge = grant.egress.forge if grant.egress else None
            egress = Egress(granted=workplace.channel.locate_record(records.HOSTS), forge=forge)
            command, environment = sandbox.isolate(sandbox_prefix, command, environment, egress)
        else:
            command = [*wrapper, *command]
        return {
            "command": command,
            "environment": environment,
            "directory": str(workplace.directory),
            "is_sandboxed": sandbox is not None,
            "temporary_root": str(sandbox.temporary_root) if sandbox else "",
        }

    def _read_recent_chats(self) -> list[ChatRecord]:
        """Return the newest conversation of each place, the most recently used first."""
        newest: dict[str, tuple[int, ChatRecord]] = {}  # by place, with the time of its last use
        for path in sorted(self._desk.channels.glob(f"*.{records.CHAT}"), key=_read_change_ns):
            channel = Channel.of_record(path)
            if chat := channel.find_record(CHAT):
                used_ns = _read_change_ns(path.with_suffix(".usage")) or _read_change_ns(path)
                is_task = channel.has_record(records.ISSUE)
                place = "" if is_task else chat.place  # a task replaces no other conversation
                newest[place or chat.session] = (used_ns, chat)
        ranked = sorted(newest.values(), key=lambda pair: pair[0], reverse=True)
        return [chat for _, chat in ranked[:CHATS_MAX]]


def _check_id(session_id: object) -> str:
    if isinstance(session_id, str) and SESSION_ID.fullmatch(session_id):
        return session_id
    raise UsageError("there is no such session")


def _read_change_ns(path: Path) -> int:
    with contextlib.suppress(OSError):
        return path.stat().st_mtime_ns
    return 0
