"""A demo session that reads its terminal and acknowledges TAMQ's messages.

Usage: `python -S -E -I ack_session.py LOG SOCKET CONFIRM_FROM`. Each message is appended to LOG as
a JSON line, and from attempt CONFIRM_FROM on it is acknowledged, with retries. It uses only the
standard library. It prints nothing, because output would hide typed text in tmux.
"""

import json
import os
import re
import socket
import sys
import time
from collections.abc import Mapping
from typing import Any

# The envelope on one line, as TAMQ sends it to a program without bracketed paste.
MESSAGE = re.compile(
    r"\[TAMQ message (?P<id>\S+), attempt (?P<attempt>\d+)[^]]*\] \\n (?P<body>.*)"
    r" \\n \[end of TAMQ message (?P=id)\]"
)
ANSWER_TIMEOUT_S = 5.0
PAUSE_S = 0.05
CONFIRMING_MAX_S = 60.0


def ask(path: str, fields: Mapping[str, Any]) -> dict[str, Any]:
    """Send one request to TAMQ. Raises OSError or ValueError if there is no response."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(ANSWER_TIMEOUT_S)
        connection.connect(path)
        connection.sendall(json.dumps({"protocol": "0.1", **fields}).encode() + b"\n")
        answer: dict[str, Any] = json.loads(connection.makefile("rb").readline())
        return answer


def confirm(path: str, message_id: str) -> bool:
    """Acknowledge a message, retrying while TAMQ is unavailable. Return whether it succeeded."""
    deadline_s = time.monotonic() + CONFIRMING_MAX_S
    while time.monotonic() < deadline_s:
        try:
            answer = ask(path, {"op": "ack", "message_id": message_id})
        except OSError, ValueError:
            time.sleep(PAUSE_S)
            continue
        if answer["ok"] or not answer["error"]["retryable"]:
            return bool(answer["ok"])
        time.sleep(PAUSE_S)
    return False


def note(log: int, found: re.Match[str]) -> None:
    line = {
        "message_id": found["id"],
        "attempt": int(found["attempt"]),
        "body": found["body"],
        "at_ms": time.time_ns() // 1_000_000,
    }
    os.write(log, json.dumps(line).encode() + b"\n")


def main(argv: list[str]) -> None:
    """Run until the terminal is closed."""
    log_path = argv[1]
    path = argv[2]
    confirm_from = int(argv[3])
    log = os.open(log_path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
    for line in sys.stdin:
        message = MESSAGE.search(line)
        if message is None:
            continue
        note(log, message)
        if int(message["attempt"]) >= confirm_from:
            confirm(path, message["id"])


if __name__ == "__main__":
    main(sys.argv)
