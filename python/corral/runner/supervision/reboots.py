"""Recognise the machine's orderly shutdown, and who may have asked for it or for a NixOS switch."""

import contextlib
import grp
import os
import re
import subprocess
from enum import IntEnum, auto
from typing import Final

QUERY_TIMEOUT_S: Final = 3.0
SUSPECT_S: Final = 30.0  # from a script's request for a reboot to the runner's SIGTERM
SWITCH_SUSPECT_S: Final = 3600.0  # a switch builds the system and waits for turns first
_ADMIN_GROUPS: Final = ("sudo", "wheel", "admin")
_REBOOT: Final = re.compile(
    r"\b(?:reboot|shutdown|poweroff|halt|kexec|telinit|init\s+[06])\b", re.IGNORECASE
)
_SWITCH: Final = re.compile(
    r"\b(?:nixos-rebuild|nixos-upgrade|switch-to-configuration|nh\s+os|colmena|deploy-rs)\b"
)


class Shutdown(IntEnum):
    """Why the runner stops. If several causes apply, the highest counts."""

    UNPLANNED = auto()
    RESTART = auto()  # it counts as a kill
    SWITCH = auto()  # likewise, unless the agent may have started it
    REBOOT = auto()  # likewise, also in the next boot


def is_machine_stopping() -> bool:
    """Ask systemd, and block meanwhile. Without its answer, the stop is an ordinary one."""
    command = ["systemctl", "is-system-running"]
    try:
        state = subprocess.run(
            command, input=b"", capture_output=True, timeout=QUERY_TIMEOUT_S, check=False
        )
    except OSError, subprocess.SubprocessError:
        return False
    return state.stdout.strip() == b"stopping"


def names_reboot(command: str) -> bool:
    return _REBOOT.search(command) is not None


def names_switch(command: str) -> bool:
    return _SWITCH.search(command) is not None


def is_administrator() -> bool:
    """Whether any script that this user runs outside a sandbox could reboot the machine."""
    groups = {os.getegid(), *os.getgroups()}
    for name in _ADMIN_GROUPS:
        with contextlib.suppress(KeyError):
            if grp.getgrnam(name).gr_gid in groups:
                return True
    return os.geteuid() == 0
