"""`corral handoff`: offer a terminal's session in its owner's direct chat."""

import os
import re
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from corral.bridge.cli.jobs import with_ledger
from corral.bridge.ledger.operators import offers
from corral.bridge.settings import BridgeSettings
from corral.core.errors import CorralError, UnavailableError, UsageError
from corral.core.settings import load
from corral.core.text import printable
from corral.local import terminal
from corral.local.config import advice
from corral.local.config.description import USER
from corral.local.config.read import find_path
from corral.local.desk import dialogue, runners
from corral.local.desk.runners import Runner
from corral.runner.projects.repositories.repository import find_worktree
from corral.runner.vendors.default import Vendor
from corral.runner.vendors.registry import VENDORS, find_vendor
from corral.runner.vendors.session_files import SESSION_ID, TURN_BYTES, read_entries

TITLE_MAX_CHARS: Final = 20_000  # the runner shortens it, after it has removed secrets
SHARED_HOME: Final = (
    "handoff: warning: other people may use {agent}, and they share its home.\n"
    "  They could have it read this session."
)
SHARED_FOLDER: Final = (
    "Sharing it lets everybody who may use {agent} read and change your own files and branch\n"
    "there, without a clone, and not only for this hand-off. A chat that has a clone keeps it.\n"
)


@dataclass(frozen=True)
class Session(dialogue.Entry):
    folder: Path  # in which it was started

    def list_files(self) -> Sequence[Path]:
        root = self.vendor.locate_sessions(os.environ)
        return self.vendor.list_session_files(root, self.id)

    def find_current_folder(self) -> Path:
        """Return `folder`, unless the session has entered or left a worktree since."""
        last = self.folder
        for file in self.list_files()[:1]:
            for entry in read_entries(file, tail=True, max_bytes=TURN_BYTES):
                last = Path(str(entry.get("cwd") or last))
        return self.folder if find_worktree(last) == find_worktree(self.folder) else last


def list_sessions(agents: list[Runner], folder: Path | None) -> list[Session]:
    """Return the sessions that an agent can continue, and print why others are missing.

    Without a folder, that is the session in whose terminal this command runs.
    """
    responses, problems = runners.ask_each(agents, "describe")
    entries = []
    refusals = []
    for runner, response in responses.items():
        vendor = find_vendor(response["vendor"])
        try:
            if folder:
                sessions = _find_sessions(runner, vendor, Path(response["channels"]), folder)
            else:
                sessions = [_find_surrounding(runner, vendor)]
        except UsageError as error:
            problems.append(error)
            continue
        try:
            _check_folder(runner, sessions[0].folder)
        except CorralError as error:
            refusals.append((vendor.keyword, error))
        else:
            entries += sessions
    # A refusal is shown only if no other agent can continue that vendor's sessions.
    served = {entry.vendor.keyword for entry in entries}
    unserved = [error for keyword, error in refusals if keyword not in served]
    if not entries:
        raise dialogue.explain_absence("handoff", [*problems, *unserved])
    for refusal in unserved:
        dialogue.print_error("handoff", refusal)
    return entries


def _find_sessions(runner: Runner, vendor: Vendor, channels: Path, folder: Path) -> list[Session]:
    """Return the folder's sessions, without those that only the agent's chats have written."""
    of_chats = {path.read_text(errors="replace") for path in channels.glob("*.session")}
    sessions = [
        Session(runner, vendor, stored.id, stored.path, place="", folder=folder)
        for stored in vendor.list_sessions(vendor.locate_sessions(os.environ), folder)
        if stored.id not in of_chats or vendor.ends_in_terminal(stored.path)
    ]
    if not sessions:
        hint = f"run this in the folder where you started {vendor.keyword}"
        raise UsageError(f"{vendor.keyword} has no session in {printable(folder)}", hint=hint)
    return sessions


def _find_surrounding(runner: Runner, vendor: Vendor) -> Session:
    """Return the session in whose terminal this command runs. Raises `UsageError`."""
    session_id = os.environ.get(vendor.session_variable, "")
    if not SESSION_ID.fullmatch(session_id):
        raise UsageError(f"{runner.agent} continues only sessions of {vendor.keyword}")
    files = vendor.list_session_files(vendor.locate_sessions(os.environ), session_id)
    folder = vendor.read_folder(files[0]) if files else ""
    if not folder:
        raise UsageError("this session is not stored yet", hint="send it a message first")
    return Session(runner, vendor, session_id, files[0], place="", folder=Path(folder))


def _check_folder(runner: Runner, folder: Path) -> None:
    """Refuse a folder that the agent does not share, with the setting that would share it."""
    if missing := runner.ask("check", folder=str(folder)):
        keys = ("agents", runner.agent, "projects", missing["project"])
        project = {"path": missing["path"], "checkout": "shared"}
        change = advice.describe_change(find_path(runner.deployment), keys, project)
        raise UsageError(
            f"{printable(folder)} is not a folder that {runner.agent} shares with you",
            hint=SHARED_FOLDER.format(agent=runner.agent) + change,
        )


def _is_inside_terminal() -> bool:
    """Whether an agent's terminal program, such as Claude Code, started this command."""
    return any(os.environ.get(vendor.session_variable) for vendor in VENDORS)


def choose_person(
    agent: str, named: str | None, bridge: BridgeSettings | None, *, has_homes: bool = False
) -> tuple[str, bool]:
    """Return whose chat gets the offer, and whether only they may use the agent. If not, ask."""
    allow_lists = []
    known: set[str] = set()
    if bridge:
        policy = bridge.intake_policy()
        allow_lists = [policy.senders, policy.agent_senders[agent]]
        for allowed in allow_lists:
            known.update(name for name in allowed.patterns if "*" not in name)
        known |= with_ledger(partial(offers.list_senders, agent))

    def is_allowed(user_id: str) -> bool:
        return all(allowed.allows(user_id) for allowed in allow_lists)

    people = sorted(name for name in known if is_allowed(name))
    # A single list without wildcards is enough, because a sender must pass all of them.
    is_closed = any(
        allowed.patterns and "*" not in "".join(allowed.patterns) for allowed in allow_lists
    )
    is_sole_user = is_closed and len(people) == 1
    if is_sole_user:
        person = named or people[0]
    else:
        if not has_homes:
            print(SHARED_HOME.format(agent=agent), file=sys.stderr)
        if people == [USER] and not terminal.has_terminal():
            named = named or USER  # the owner's account on the deployment's own homeserver
        question = "Whose chat (a number, or a Matrix id)?"
        person = named or dialogue.ask_choice(question, people, "add --to @USER:SERVER")
    if not re.fullmatch(r"@[!-9;-~]+:[!-~]+", person):
        raise UsageError(f"{person!r} is not a Matrix id, such as @alice:example.org")
    if not is_allowed(person):
        raise UsageError(f"{person} may not use {agent}")
    return person, is_sole_user


def offer_session(argv: Sequence[str]) -> int:
    description = "Offer a Claude or Codex session of this folder in your direct chat."
    parser = dialogue.build_parser("handoff", description)
    parser.add_argument("--to", metavar="@USER:SERVER", help="whose chat; default: ask if unclear")
    given = parser.parse_args(argv)
    is_inside = _is_inside_terminal() and not (given.id or given.list)
    agents = runners.find_runners(given.dir, given.agent)
    sessions = list_sessions(agents, None if is_inside else Path.cwd())
    if is_inside and len(sessions) == 1:
        given.id = sessions[0].id
    if (entry := dialogue.choose_entry(sessions, given, "session")) is None:
        return 0
    agent = entry.runner.agent
    bridge = load(BridgeSettings) if "BRIDGE_CONFIG" in os.environ else None
    if bridge and agent not in bridge.agents:
        bridge = None
    has_homes = bool(entry.runner.ask("describe").get("has_homes"))
    person, is_sole_user = choose_person(agent, given.to, bridge, has_homes=has_homes)
    stored = entry.runner.ask(
        "offer",
        person=person,
        is_sole_user=is_sole_user,
        session_id=entry.id,
        title=entry.read_title()[:TITLE_MAX_CHARS],
        folder=str(entry.find_current_folder()),
        root=str(entry.vendor.locate_sessions(os.environ).resolve()),
    )
    by_hand = f"send !handoff to {agent} in a direct chat"
    if bridge is None:
        print(f"The offer to {person} is stored. To see it, {by_hand}.")
        return 0
    notice = stored["notice"]
    room = with_ledger(partial(offers.post_offer, agent, person, notice, url=bridge.local_url))
    if room is None:
        print(f"The offer is queued for {person}. Send !handoff accept in a direct chat.")
        return 0
    if not room:
        problem = f"{agent} has no direct chat with {person} in which it can post"
        raise UnavailableError(problem, hint=f"the offer is stored: {by_hand}")
    print(f"Offered in the room {printable(room)} to {person}.")
    print(f"Reply accept there, or send !handoff accept in any direct chat with {agent}.")
    return 0


def main(argv: Sequence[str]) -> int:
    return dialogue.run_command("handoff", partial(offer_session, argv))
