"""The stub agent's adapter: `stub_adapter.py DIRECTORY`. DIRECTORY/manner names whom it imitates.

Like a real adapter, it relays to a program, outlives it, and then fails every request.
"""

import contextlib
import json
import subprocess
import sys
import threading
from pathlib import Path

from tests.unit.runner.turns.stub_agent import send

PROGRAM_ARGUMENTS = {"claude": "--input-format", "codex": "app-server"}
DEATHS = {
    "claude": {"code": -32603, "message": "The Claude Agent process exited unexpectedly"},
    "codex": {"code": 1001, "message": "Codex process has exited", "data": {"restartable": True}},
}


def main(directory):
    manner = Path(directory, "manner").read_text()
    module = "tests.harness.night.stub_program"
    argv = [sys.executable, "-Sm", module, directory, manner, PROGRAM_ARGUMENTS[manner]]
    program = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    open_requests = set()

    def fail_requests():
        while open_requests:
            send(id=open_requests.pop(), error=DEATHS[manner])

    def relay_output():
        for message in map(json.loads, program.stdout):
            if "method" not in message:
                open_requests.discard(message["id"])
            send(**message)
        program.wait()
        fail_requests()

    threading.Thread(target=relay_output, daemon=True).start()
    for line in sys.stdin.buffer:
        message = json.loads(line)
        if "method" in message and "id" in message:
            open_requests.add(message["id"])
        with contextlib.suppress(BrokenPipeError):
            program.stdin.write(line)
            program.stdin.flush()
        if program.returncode is not None:
            fail_requests()


if __name__ == "__main__":
    main(sys.argv[1])
