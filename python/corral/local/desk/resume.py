"""`corral resume`: open a chat's conversation in the agent's own terminal program."""

import contextlib
import os
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

from corral.core.errors import UnavailableError, UsageError
from corral.core.system import sockets
from corral.core.text import printable
from corral.local import hints, terminal
from corral.local.desk import dialogue, relay, runners
from corral.local.desk.runners import Runner
from corral.local.desk.screen_filter import ScreenFilter
from corral.local.locating import lookup
from corral.runner.sandbox.temporary import keep_on_disk
from corral.runner.vendors.registry import find_vendor

POLL_S: Final = 0.25
LOCK_WAIT_S: Final = 1.0  # the runner takes the lock briefly, to see whether it is held
TERMINAL_VARIABLES: Final = ("TERM", "COLORTERM", "TERM_PROGRAM", "NO_COLOR", "EDITOR", "VISUAL")
DESKTOP_VARIABLES: Final = ("SSH_AUTH_SOCK", "DISPLAY", "WAYLAND_DISPLAY", "XDG_RUNTIME_DIR")
WAITS: Final = {
    "turn": "Waiting for the running turn. Ctrl-C gives up.",
    "answer": "Waiting: a question is open in the chat. Answer it there, or send !stop.",
    "adapter": "Stopping the chat's agent.",
    "runner": "Waiting for the agent's runner.",
}


@dataclass(frozen=True)
class Conversation(dialogue.Entry):
    lock: Path
    files: Sequence[Path]

    def list_files(self) -> Sequence[Path]:
        return self.files


def list_conversations(agents: list[Runner]) -> list[Conversation]:
    responses, problems = runners.ask_each(agents, "chats")
    conversations = []
    for runner, response in responses.items():
        vendor = find_vendor(response["vendor"])
        for chat in response["chats"]:
            root = Path(chat.get("root", response["root"]))
            files = vendor.list_session_files(root, chat["session_id"])
            who = f"{chat['owner']} in a group" if chat["group"] else chat["owner"]
            place = f"{who}  {chat['where']}".strip()
            lock = Path(response["locks"], chat["key"])
            if files:
                conversations.append(
                    Conversation(runner, vendor, chat["key"], files[0], place, lock, files)
                )
        # Raised only if no agent has a conversation.
        hint = "send it a message in the chat first"
        problems.append(UsageError(f"{runner.agent} has no conversation to open", hint=hint))
    if not conversations:
        raise dialogue.explain_absence("resume", problems)
    return conversations


@contextlib.contextmanager
def hold_lock(path: Path) -> Iterator[int]:
    """Make the chat's messages wait, and yield the lock's descriptor."""
    path.parent.mkdir(mode=0o700, exist_ok=True)
    descriptor = sockets.lock(path, wait_s=LOCK_WAIT_S)
    if descriptor is None:
        hint = "close that one, or send !takeback in the chat"
        raise UnavailableError("this conversation is open in another terminal", hint=hint)
    try:
        os.ftruncate(descriptor, 0)
        yield descriptor
    finally:
        if not is_taken_back(descriptor):
            path.unlink(missing_ok=True)
        os.close(descriptor)


def is_taken_back(lock: int) -> bool:
    """Whether the lock's file is deleted, which is how the chat takes a conversation back."""
    return os.fstat(lock).st_nlink == 0


def wait_for_session(conversation: Conversation, lock: int) -> dict[str, Any]:
    """Return the terminal's command, once no process of the chat has the session."""
    runner = conversation.runner
    shown = None
    while True:
        try:
            response = runner.ask("lend", key=conversation.id, inode=os.fstat(lock).st_ino)
        except UnavailableError:
            if lookup.is_stopped(runner.deployment):
                raise lookup.explain_stopped(runner.deployment) from None
            response = {"waits_for": "runner"}
        if (cause := response.get("waits_for")) is None:
            return response
        if cause != shown:
            print(WAITS[cause], file=sys.stderr)
            shown = cause
        time.sleep(POLL_S)


def run_terminal(launch: dict[str, Any]) -> int:
    command = launch["command"]
    is_sandboxed = launch["is_sandboxed"]
    names = TERMINAL_VARIABLES if is_sandboxed else (*TERMINAL_VARIABLES, *DESKTOP_VARIABLES)
    variables = {name: os.environ[name] for name in names if name in os.environ}
    where = printable(launch["directory"])
    if is_sandboxed:
        command.remove("--new-session")  # the relay starts one, whose terminal the program needs
        where += ", in the agent's sandbox"
    print(f"Opening it in {where}. The chat waits until you exit.", file=sys.stderr)
    filter_output = ScreenFilter().feed if is_sandboxed else bytes
    environment = launch["environment"] | variables
    with contextlib.ExitStack() as stack:
        if root := launch.get("temporary_root"):
            command = stack.enter_context(keep_on_disk(Path(root), command))
        return relay.run_program(command, environment, launch["directory"], filter_output)


def resume_conversation(argv: Sequence[str]) -> int:
    description = "Open a chat's conversation in Claude Code or Codex. The chat waits meanwhile."
    given = dialogue.build_parser("resume", description).parse_args(argv)
    conversations = list_conversations(runners.find_runners(given.dir, given.agent))
    if (chosen := dialogue.choose_entry(conversations, given, "conversation")) is None:
        return 0
    if not (terminal.has_terminal() and sys.stdout.isatty()):
        raise UsageError("this needs a terminal", hint="over SSH, use ssh -t")
    with hold_lock(chosen.lock) as lock:
        status = run_terminal(wait_for_session(chosen, lock))
        if is_taken_back(lock):
            print("The chat took the conversation back, and lacks what was said here since.")
        else:
            # The program has printed a command of its own, which would bypass the chat.
            again = f"{hints.program()} resume"
            print(f"The conversation is back in its chat. Reopen it only with `{again}`.")
    return status


def main(argv: Sequence[str]) -> int:
    return dialogue.run_command("resume", partial(resume_conversation, argv))
