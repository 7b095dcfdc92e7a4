"""The live session of the demo's agent `pilot`.

It acknowledges each wake at once, works on turns in order and replies with `cowboy reply`.
`PILOT_JOURNAL` names a file of JSON lines: `shown` for each wake, `start` and `end` around the
work, then `taken` or `refused`. The journal prevents repeating a turn after a redelivery or a
restart.

It prints nothing, because output would hide typed text.
"""

import json
import os
import queue
import re
import subprocess
import sys
import threading
import time
from pathlib import Path

from corral.local.agents.ack_session import MESSAGE, confirm
from corral.local.agents.scripted import answer, parse

JOURNAL = "PILOT_JOURNAL"
TURN = re.compile(r": cowboy reply (?P<turn>\S+) --file FILE")
# Newlines as TAMQ shows them to a line-mode program. An empty line precedes the message.
LINE_END = r" \n "
EMPTY_LINE = r" \n  \n "
REPLY_WAIT_S = 60


class Journal:
    """The append-only record of this session and its predecessors."""

    def __init__(self, path: Path) -> None:
        lines = path.read_bytes().splitlines() if path.exists() else []
        self._done = {(entry["ev"], entry["turn"]) for entry in map(json.loads, lines)}
        self._file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)

    def __contains__(self, done: tuple[str, str]) -> bool:
        return done in self._done

    def note(self, event: str, turn: str) -> None:
        at_ms = time.time_ns() / 1e6
        line = {"ev": event, "turn": turn, "run": os.getpid(), "at_ms": at_ms}
        os.write(self._file, json.dumps(line).encode() + b"\n")
        os.fsync(self._file)
        self._done.add((event, turn))


def content(body: str) -> bytes:
    """Extract the sender's text from a displayed wake."""
    return body.partition(EMPTY_LINE)[2].replace(LINE_END, "\n").encode()


def work(journal: Journal, turn: str, prompt: bytes) -> None:
    """Do a turn's work and reply, skipping the steps that the journal records as done."""
    if ("taken", turn) in journal:
        return
    if ("end", turn) not in journal:
        journal.note("start", turn)
        _, work_s = parse(prompt)
        time.sleep(work_s)
        journal.note("end", turn)
    is_committed = reply(turn, answer(prompt, turn))
    journal.note("taken" if is_committed else "refused", turn)


def reply(turn: str, words: bytes) -> bool:
    """Return whether the reply is committed. The command retries while the daemon is down."""
    command = [sys.executable, "-P", "-m", "corral.cowboy.main", "reply", turn]
    command += ["--wait", str(REPLY_WAIT_S), "--file", "-"]
    done = subprocess.run(command, input=words, capture_output=True, check=False)
    return done.returncode == 0


def main(socket: str) -> None:
    """Run until the terminal is closed."""
    journal = Journal(Path(os.environ[JOURNAL]))
    woken: queue.SimpleQueue[tuple[str, bytes]] = queue.SimpleQueue()

    def keep_working() -> None:
        while True:
            turn_id, prompt = woken.get()
            work(journal, turn_id, prompt)

    threading.Thread(target=keep_working, daemon=True).start()
    for line in sys.stdin:
        message = MESSAGE.search(line)
        turn = TURN.search(line)
        if message is None or turn is None:
            continue
        journal.note("shown", turn["turn"])
        confirm(socket, message["id"])
        woken.put((turn["turn"], content(message["body"])))


if __name__ == "__main__":
    main(sys.argv[1])
