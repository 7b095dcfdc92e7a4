"""Store each conversation's home outside the sandboxes, and start its processes there."""

import copy
import os
import shutil
from collections import ChainMap
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, cast

from corral.core.crashpoints import crashpoint, register
from corral.runner.homes import choice
from corral.runner.homes.choice import OWNER
from corral.runner.homes.sessions import carry_session
from corral.runner.network import apis
from corral.runner.network.plan import LOGIN_SUFFIX
from corral.runner.projects.rights import list_private_folders
from corral.runner.protocol import late
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.protocol.names import session_id
from corral.runner.protocol.plan import AcpPlan, ExecPlan
from corral.runner.replies.redaction import LOGIN_FILES
from corral.runner.sandbox.confinement import HomesPlan, Sandbox
from corral.runner.storage import records
from corral.runner.storage.directories import (
    Channel,
    DamagedRecordError,
    make_private,
)
from corral.runner.storage.records import Record
from corral.runner.supervision.launcher import Launcher

CARRIED = register("homes.session.carried", "a new home has the session; the choice is not stored")

OWNERS_LOGIN: Final = (
    "its login serves only its owner's direct chats, because the token rotates; the operator "
    "can pass an API key with --env"
)


class Homes:
    """`launcher` and `sandbox` are the owner's."""

    def __init__(
        self,
        agent: str,
        plan: HomesPlan,
        launcher: Launcher,
        sandbox: Sandbox,
        projects: Sequence[Mapping[str, Any]] = (),
    ) -> None:
        self.plan = plan
        self._agent = agent
        self._launcher = launcher
        self._sandbox = sandbox
        self._projects = projects
        self._post_key = late.read_post_key(plan.post_key) if plan.post_key else ""

    def read_name(self, channel: Channel, record: Record[str] = records.HOME) -> str:
        """Return nothing for a conversation that has had no request since there are homes."""
        name = channel.read_record(record)
        if choice.NAME.fullmatch(name):
            return name
        return records.NO_HOME if channel.has_record(record) else ""

    def check_names(self, channel: Channel, request: PrepareRequest) -> None:
        """Raise `DamagedRecordError` if a record that decides the request's home names none."""
        first = self._find_first(channel, request)
        for holder, record in ((channel, records.HOME), (first, records.GROUP_HOME)):
            if self.read_name(holder, record) == records.NO_HOME:
                raise DamagedRecordError(holder.locate_record(record))

    def is_personal(self, channel: Channel) -> bool:
        return choice.is_personal(self.read_name(channel))

    def has_home(self, channel: Channel) -> bool:
        name = self.read_name(channel)
        return bool(name) and self._locate_home(name).is_dir()

    def choose(self, channel: Channel, request: PrepareRequest) -> str:
        inherited = self.read_name(self._find_first(channel, request), records.GROUP_HOME)
        return choice.choose_home(self.plan, request, self.read_name(channel), inherited)

    def has_moved(self, channel: Channel, request: PrepareRequest) -> bool:
        """Whether the request would get another home than the conversation's last prompt had."""
        if channel.has_record(records.MOVED):
            return True
        stored = self.read_name(channel) or OWNER
        return channel.session_id() is not None and self.choose(channel, request) != stored

    def assign(
        self, name: str, channel: Channel, request: PrepareRequest, plan: ExecPlan | AcpPlan
    ) -> None:
        """To change its home, a conversation must have no process. Raises `OSError`."""
        home = self._locate_home(name)
        if name != OWNER:
            make_private(home.with_name("work"))
            if not home.exists():
                make_private(home)
                (home / ".gitconfig").touch()  # or git would try to write the shared settings
        stored = self.read_name(channel)
        if name == stored:
            return
        make_private(channel.directory.parent)
        self._carry_sessions(channel, stored, name, plan)
        if name.startswith(choice.ROOM) and not request.origin.one_off:
            first = self._find_first(channel, request)
            first.write_record(records.GROUP_HOME, name, flush=True)
        channel.write_record(records.HOME, name, flush=True)

    def check_login(self, name: str, plan: ExecPlan | AcpPlan) -> str:
        """Return a refusal if the agent depends on a login that this home lacks."""
        if name == OWNER:
            return ""
        variables = plan.environment
        endpoints = apis.list_endpoints(plan.command, variables)
        if any(variables.get(endpoint.variable, "").strip() for endpoint in endpoints):
            return ""
        signs = [login.locate_folder(variables) / login.name for login in LOGIN_FILES]
        signs.append(self._sandbox.plan.home.with_suffix(LOGIN_SUFFIX))
        return OWNERS_LOGIN if any(map(os.path.lexists, signs)) else ""

    def locate_directory(self, channel: Channel) -> Path | None:
        """Return the conversation's working directory, unless it has the owner's."""
        name = self.read_name(channel) or OWNER
        return None if name == OWNER else self._locate_home(name).with_name("work")

    def enter[P: ExecPlan | AcpPlan](self, plan: P, channel: Channel | None) -> tuple[P, Launcher]:
        """Without a conversation, the home is read-only, and has only what everybody sees."""
        launcher = copy.copy(self._launcher)
        originals = list_private_folders(self._projects)
        variables = {}
        if channel is None:
            launcher.sandbox = self._sandbox.replace_home(self.plan.common, originals)
            launcher.directory = None
            variables["HOME"] = str(self.plan.common)
        else:
            proof = late.sign_session(self._post_key, channel.session)
            variables[late.POST_PROOF_VARIABLE] = proof
            if directory := self.locate_directory(channel):
                home = directory.with_name("home")
                launcher.sandbox = self._sandbox.replace_home(home, originals)
                launcher.network = launcher.sandbox.plan.network
                launcher.directory = directory
                variables["HOME"] = str(home)
        environment = ChainMap(variables, cast("dict[str, str]", plan.environment))
        return replace(plan, environment=environment), launcher

    def remove_own(self, channel: Channel) -> None:
        """Remove a home that only this ended conversation had. Raises `OSError`."""
        name = self.read_name(channel)
        folder = self.plan.folder / name
        if not (name.startswith(choice.CONVERSATION) and folder.exists()):
            return
        for parent, children, _ in os.walk(folder):
            for child in children:
                if not (path := Path(parent, child)).is_symlink():
                    path.chmod(0o700)  # Go's cache is read-only
        shutil.rmtree(folder)

    def _carry_sessions(
        self, channel: Channel, stored: str, name: str, plan: ExecPlan | AcpPlan
    ) -> None:
        current = channel.session_id()
        sessions = [current] if current else []
        if choice.is_personal(name):  # those to which `!handoff back` returns
            earlier = channel.read_record(Record(records.HANDOFF, list[dict[str, Any]], "earlier"))
            sessions += [str(bookmark.get("session_id")) for bookmark in earlier]
        origins = [self._locate_home(stored)] if stored else self.plan.earlier
        sandbox = self._sandbox
        if name != OWNER:
            sandbox = sandbox.replace_home(self._locate_home(name))
        directory = None
        shares_directory = isinstance(plan, ExecPlan) or plan.working_directory
        has_project = channel.read_record(records.PROJECT).get("name")
        if name != OWNER and shares_directory and not has_project:
            directory = self._locate_home(name).with_name("work")
        for session in sessions:
            carry_session(session, origins, sandbox, plan, directory)
            crashpoint(CARRIED)
        if current and name != OWNER:
            if directory:
                channel.remove_records(
                    records.START, records.FILES
                )  # they describe the earlier directory
            channel.write_record(records.MOVED, {}, flush=True)

    def _locate_home(self, name: str) -> Path:
        return self._sandbox.plan.home if name == OWNER else self.plan.folder / name / "home"

    def _find_first(self, channel: Channel, request: PrepareRequest) -> Channel:
        if not (lineage := request.origin.lineage):
            return channel
        session = session_id(self._agent, request.source, lineage.encode())
        return Channel(channel.directory.parent, session)
