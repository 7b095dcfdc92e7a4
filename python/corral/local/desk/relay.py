"""Run a program on a pseudo-terminal of its own, and relay the user's terminal to it.

The program never has the user's terminal, so it can neither type into it nor keep reading it.
If this process dies, the program gets a hangup.
"""

import contextlib
import fcntl
import os
import select
import signal
import subprocess
import termios
import time
import tty
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from corral.core.system import procfs

KEYBOARD: Final = 0
SCREEN: Final = 1
CHUNK_BYTES: Final = 64 * 1024
EXIT_GRACE_S: Final = 3.0
REPLY_WAIT_S: Final = 1.0
QUIET_S: Final = 0.2
SUSPEND_WAIT_S: Final = 0.5
# A killed program leaves these on: the other screen, mouse and focus reports, and extended keys.
_RESET: Final = (
    b"\x1b[?2026l\x1b[<99u\x1b7\x1b[r\x1b8\x1b[?1047l\x1b[?1000;1002;1003;1004;1006;2004;2031l"
    b"\x1b[<99u\x1b[>4m\x1b[0m\x1b(B\x1b[?25h\r\n"
)
_STATUS_QUERY: Final = b"\x1b[5n"
_STATUS_REPLY: Final = b"\x1b[0n"


def run_program(
    command: Sequence[str],
    environment: Mapping[str, str],
    directory: str,
    filter_output: Callable[[bytes], bytes],
) -> int:
    """Return the program's exit status, as a shell reports it. Raises `OSError`."""
    # This process uses the outer end, and the program has the inner end as its terminal.
    outer, inner = os.openpty()
    modes = termios.tcgetattr(KEYBOARD)
    termios.tcsetattr(inner, termios.TCSANOW, modes)

    def copy_size(*_: object) -> None:
        termios.tcsetwinsize(outer, termios.tcgetwinsize(KEYBOARD))

    signal.signal(signal.SIGWINCH, copy_size)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    copy_size()
    process = subprocess.Popen(
        command,
        env=environment,
        cwd=directory,
        stdin=inner,
        stdout=inner,
        stderr=inner,
        start_new_session=True,
        preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),  # noqa: PLW1509  one thread
    )
    try:
        tty.setraw(KEYBOARD)
        _relay(process.pid, outer, filter_output)
    finally:
        signal.signal(signal.SIGWINCH, signal.SIG_DFL)
        os.close(outer)
        os.close(inner)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(EXIT_GRACE_S)
        process.kill()
        with contextlib.suppress(OSError, termios.error):  # the user's terminal may be gone
            _discard_replies()
            termios.tcsetattr(KEYBOARD, termios.TCSAFLUSH, modes)
    status = process.wait()
    # Popen reports signal N as -N, and a shell as 128 + N.
    return 128 - status if status < 0 else status


def _relay(pid: int, outer: int, filter_output: Callable[[bytes], bytes]) -> None:
    """Copy both ways until the program exits, or the user's terminal closes."""
    exited = procfs.pidfd_open(pid)
    os.set_blocking(outer, False)
    typed = b""
    wait_s = None
    while True:
        # The keyboard is read again only after the program has accepted what was typed.
        sources = [exited, outer] if typed else [exited, outer, KEYBOARD]
        sinks = [outer] if typed else []
        readable, writable, _ = select.select(sources, sinks, [], wait_s)
        _show(filter_output(_read_output(outer)))
        if exited in readable:
            return
        if writable:
            with contextlib.suppress(BlockingIOError):
                written = os.write(outer, typed)
                typed = typed[written:]
        if KEYBOARD in readable:
            typed = os.read(KEYBOARD, CHUNK_BYTES)
            if not typed:
                return
            wait_s = SUSPEND_WAIT_S
        elif not (readable or writable):
            wait_s = None
            if termios.tcgetattr(outer)[tty.LFLAG] & termios.ICANON:
                os.killpg(pid, signal.SIGCONT)  # after Ctrl-Z, `fg` would go to the model


def _read_output(outer: int) -> bytes:
    output = b""
    with contextlib.suppress(OSError):  # nothing more for now
        while len(output) < CHUNK_BYTES and (chunk := os.read(outer, CHUNK_BYTES)):
            output += chunk
    return output


def _show(output: bytes) -> None:
    while output:
        written = os.write(SCREEN, output)
        output = output[written:]


def _discard_replies() -> None:
    """Read the terminal's replies to the program's last queries, which the shell would get."""
    _show(_RESET + _STATUS_QUERY)
    deadline_s = time.monotonic() + 10 * REPLY_WAIT_S
    wait_s = REPLY_WAIT_S
    while time.monotonic() < deadline_s and select.select([KEYBOARD], [], [], wait_s)[0]:
        if not (reply := os.read(KEYBOARD, CHUNK_BYTES)):
            return
        if _STATUS_REPLY in reply:
            wait_s = QUIET_S
