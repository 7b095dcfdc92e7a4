"""Connect a command to the right TAMQ. Root first switches to the socket's owner."""

import os
import pwd
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar

import click

from corral.core.cli import json_option
from corral.core.errors import UsageError
from corral.tamq import host_config
from corral.tamq.client import TIMEOUT_S, Client, default_socket


@dataclass(frozen=True)
class Target:
    """The global options that select a TAMQ."""

    KEY: ClassVar[str] = "corral.tamq.place"

    socket: Path | None
    user: str | None

    @classmethod
    def of(cls, context: click.Context) -> Target:
        place: Target = context.meta[cls.KEY]
        return place

    @property
    def path(self) -> Path:
        """The socket's path. `UsageError` for an unknown user."""
        if self.socket is not None:
            return self.socket.absolute()
        if self.user is None:
            return default_socket()
        account = _find_account(self.user)
        configured = host_config.socket_of(account.pw_name)
        return configured or host_config.runtime_dir(account.pw_uid) / "tamq.sock"

    def ask(self, fields: Mapping[str, object], timeout_s: float = TIMEOUT_S) -> dict[str, Any]:
        """Send a request and return the response's fields. Raises `TamqError`."""
        path = self.become_owner()
        return Client(path, timeout_s).request(fields)

    def endpoints(self, repo: str | None = None) -> list[dict[str, Any]]:
        """Return all live sessions, or those that serve `repo`."""
        sessions = []
        cursor = None
        while True:
            page = self.ask({"op": "endpoints", "repo": repo, "cursor": cursor})
            sessions += page["endpoints"]
            cursor = page["cursor"]
            if cursor is None:
                return sessions

    def become_owner(self) -> Path:
        """As root, permanently switch to the socket's owner. Return the socket's path."""
        path = self.path
        if os.geteuid() != 0:
            if self.user is not None and _find_account(self.user).pw_uid != os.geteuid():
                raise UsageError("--user is for root: TAMQ serves its own user only")
            return path
        try:
            uid = _find_account(self.user).pw_uid if self.user else path.lstat().st_uid
            account = pwd.getpwuid(uid)
        except OSError, KeyError:
            return path  # no owner to switch to: the request reports the error
        if uid != 0:
            os.initgroups(account.pw_name, account.pw_gid)
            os.setresgid(account.pw_gid, account.pw_gid, account.pw_gid)
            os.setresuid(uid, uid, uid)
        return path


def client_command(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add `--json`, and pass the click context and the `Output` as the first arguments."""
    return json_option(click.pass_obj(click.pass_context(command)))


def _find_account(name: str) -> pwd.struct_passwd:
    try:
        return pwd.getpwnam(name)
    except KeyError:
        raise UsageError(f"there is no user {name!r}") from None
