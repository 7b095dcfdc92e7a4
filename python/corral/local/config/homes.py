"""Plan the homes of an agent's users, choose its owner once, and say what they still share."""

import contextlib
import os
import sqlite3
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from corral.core.diagnosis.findings import Finding
from corral.core.errors import CorralError
from corral.core.shapes import parse_object
from corral.core.sqlfiles import load_sql
from corral.gateway import domain
from corral.local.config import accounts, credentials
from corral.local.config.description import USER, Description
from corral.local.config.mode_warnings import select_jobs
from corral.local.stack import invitations
from corral.local.stack.bridge import PERSON
from corral.local.stack.findings import brief, warn
from corral.local.stack.gateway import CLIENT
from corral.local.stack.location import HOMES_FOLDER, PEOPLE_SUFFIX
from corral.local.stack.own_agent import OwnAgent
from corral.runner.planning.owners import RECORD_FILE, Record, find_scripts, read_record
from corral.runner.sandbox.confinement import HomesPlan, SandboxPlan

SQL: Final = load_sql("corral.local", "sql/homes.sql")
SET_ASIDE: Final = "earlier"  # the home that several people could write
_SAY: Final = "say"  # the client, context and channel of `corral say`


def add_homes(name: str, agent: OwnAgent, described: Description, directory: Path) -> OwnAgent:
    """Raises `CorralError`."""
    plan = agent.plan_sandbox()
    folder = locate_people(name, directory)
    proposed = agent.owner or _find_first_person(name, described)
    record = read_record(folder) or _examine_past(name, plan, proposed, described, directory)
    earlier = [folder / SET_ASIDE if record.was_shared else plan.home]
    if record.was_unconfined:
        earlier.insert(0, plan.user_home)
    homes = HomesPlan(
        folder=folder,
        owner=record.owner or proposed,
        client=CLIENT,
        owner_channels=(_SAY, domain.channel(_SAY, _SAY)),
        agents=() if described.accounts else _list_ghosts(directory),
        earlier=tuple(earlier),
        scripts=find_scripts([agent.runner], Path(agent.directory)),
    )
    return replace(agent, sandbox_plan=replace(plan, homes=homes))


def locate_people(name: str, directory: Path) -> Path:
    return (directory / HOMES_FOLDER / name).with_suffix(PEOPLE_SUFFIX)


def check_sharing(name: str, described: Description, directory: Path) -> Iterator[Finding]:
    agent = described.agents[name]
    admits_several = _admits_several(described.list_allowed(name))
    if admits_several or described.agents_only:  # where another machine admits people
        yield from credentials.check_subscription(name, agent)
    if agent.homes:
        yield _explain_homes(name, agent, agent.homes, described.bridge or {})
    elif (folder := locate_people(name, directory)).exists():
        warning = f"{name} has no sandbox, so its users leave their homes and sessions in {folder}"
        hint = "any of them can have it read those; --isolate keeps them apart"
        yield warn(warning, hint)
    elif agent.runner["kind"] == "acp" and admits_several:
        warning = f"{name}'s users can read and influence each other's work and approvals"
        yield warn(warning, "--isolate keeps them apart")


def _admits_several(lists: list[set[str]]) -> bool:
    """Without any list, the homeserver is the local one, which starts with one account."""
    return bool(lists) and all(len(users) > 1 or "*" in "".join(users) for users in lists)


def _explain_homes(
    name: str, agent: OwnAgent, homes: HomesPlan, bridge: Mapping[str, Any]
) -> Finding:
    owner = homes.owner or f"`corral say`; agents.{name}.owner can name a person"
    details = [f"{agent.directory} and any saved login serve only {owner}."]
    lines = []
    if agent.owner not in ("", homes.owner):
        lines.append(f"To make {agent.owner} the owner, edit {homes.folder / RECORD_FILE}.")
    if shared := [*agent.plan_sandbox().workplaces[1:], *agent.sandbox_writable]:
        paths = ", ".join(map(str, shared))
        lines.append(f"All can write, and so influence each other through: {paths}.")
    if homes.scripts:
        lines.append(f"All use, and the owner's chats can change: {', '.join(homes.scripts)}.")
    for hook, settings in select_jobs(bridge, "webhook", name).items():
        if not settings.get("isolated", True):
            room = settings.get("room")
            lines.append(f"The webhook {hook} shares the conversation and the home of {room}.")
    if not agent.isolate:
        details.append("The homes stay apart, although isolate is now off.")
    return brief(f"{name} has a home for each person, group room and webhook", details, lines)


def _find_first_person(name: str, described: Description) -> str:
    if described.bridge is None:
        return ""
    tables = {"bridge": described.bridge, "agents": described.bridge.get("agents", {})}
    return accounts.find_first_person(tables, name) or ("" if described.accounts else USER)


def _list_ghosts(directory: Path) -> tuple[str, ...]:
    """A removed agent, such as the demo's, stays in the trial room, where it is no person."""
    ghosts: list[str] = []
    with contextlib.suppress(CorralError):  # the room's set-up reports it
        for invited in invitations.read_record(directory).values():
            ghosts += invited
    return tuple(ghosts)


def _examine_past(
    name: str, plan: SandboxPlan, owner: str, described: Description, directory: Path
) -> Record:
    """A home counts as shared if the settings let others in, or if somebody else has used it."""
    states = [side / "state" / name for side in (directory, directory / "agents")]
    states = [state for state in states if (state / "ledger.db").exists()]
    if not states:
        return Record(owner, was_shared=False, was_unconfined=False)
    lists = described.list_allowed(name)
    users = set(min(lists, key=lambda allowed: len(allowed - {owner}), default=()))
    for state in states:
        users.update(_list_users(state))
    hooks = select_jobs(described.bridge or {}, "webhook", name)
    has_others = bool(users - {owner, PERSON, ""} or hooks)
    has_moved = (plan.home.with_suffix(PEOPLE_SUFFIX) / SET_ASIDE).exists()
    return Record(
        owner,
        was_shared=has_moved or (has_others and plan.home.exists()),
        was_unconfined=not plan.home.with_suffix(".json").exists(),
    )


def _list_users(state: Path) -> Iterator[str]:
    """Yield who has written to the agent, and `*` where that could have been anybody."""
    try:
        for path in state.glob("channels/*.chat"):
            chat = parse_object(path.read_text(errors="replace"))
            yield "*" if chat.get("group") else str(chat.get("owner"))
        address = f"{(state / 'ledger.db').as_uri()}?mode=ro"
        with contextlib.closing(sqlite3.connect(address, uri=True)) as ledger:
            for (sender,) in ledger.execute(SQL["senders"]):
                yield os.fsdecode(sender or "")
    except OSError, sqlite3.Error:
        yield "*"
