"""`corral add-user NAME`: create an account on a deployment's own Matrix server.

The new password is in a file from before the registration until it is printed, so a run that was
killed can be repeated.
"""

import argparse
import asyncio
import json
import re
import secrets
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from corral import programs
from corral.core import files
from corral.core.errors import CorralError, UnavailableError, UsageError
from corral.local import hints
from corral.local.config.last_start import list_last_accounts
from corral.local.locating import lookup
from corral.local.locating.own_path import build_path
from corral.local.servers import config_files
from corral.local.servers.matrix_client import SERVER_TROUBLE, TROUBLE, MatrixError, Person
from corral.local.servers.redis import write_private
from corral.local.servers.synapse import SHARED_SECRET_FILE

NAME: Final = re.compile(r"[a-z0-9][a-z0-9._-]{0,63}")
CHATS_RETRY_S: Final = 30
CHATS_TIMEOUT_S: Final = 120.0


async def register_user(url: str, name: str, secret_file: Path, password_file: Path) -> str:
    """Return the new password, or "" if the account has another one."""
    is_repeat = not files.describe_loss(password_file)
    password = files.read_secret(password_file) if is_repeat else secrets.token_hex(16)
    write_private(password_file, password)
    async with Person(url, name) as person:
        try:
            await person.register_with_secret(files.read_secret(secret_file), password)
        except MatrixError as error:
            if error.status >= SERVER_TROUBLE:
                raise
            if not (is_repeat and await _try_login(person, password)):
                await asyncio.to_thread(password_file.unlink)
                if error.errcode == "M_USER_IN_USE":
                    return ""
                raise _explain_refusal(name, error) from None
        await person.call("POST", "/logout", {})
    return password


async def _try_login(person: Person, password: str) -> bool:
    try:
        await person.login(password)
    except MatrixError as error:
        if error.errcode != "M_FORBIDDEN":
            raise
        return False
    return True


def _explain_refusal(name: str, error: MatrixError) -> CorralError:
    if error.errcode == "M_EXCLUSIVE":
        return UsageError(f"{name} is the name of an agent or the bridge", hint="choose another")
    return UsageError(f"the Matrix server refused the name {name}: {error.errcode or error}")


def create_chats(directory: Path, name: str, secret_file: Path, password_file: Path) -> list[str]:
    """Run `a2a-bridge create-users`, and return its line for each new chat."""
    users_file = password_file.with_suffix(".json")
    users = {name: {"password_file": str(password_file)}}
    declared = {"registration_secret_file": str(secret_file), "users": users}
    write_private(users_file, json.dumps(declared))
    bridge = next(program for program in programs.PROGRAMS if program.name == "a2a-bridge")
    words = ("create-users", f"--timeout={CHATS_RETRY_S}", str(users_file))
    variables = programs.build_variables([directory], build_path([directory]))
    query = programs.query(bridge, [programs.Question("users", words)], variables, CHATS_TIMEOUT_S)
    try:
        (answer,) = asyncio.run(query)
    finally:
        users_file.unlink(missing_ok=True)
    if answer.data is None:
        raise UnavailableError(answer.trouble, hint="repeat this command to finish")
    return list(answer.data["changes"])


def add_user(directory: Path, name: str) -> None:
    secret_file = directory / "synapse" / SHARED_SECRET_FILE
    if list_last_accounts(directory) or not secret_file.exists():
        raise UsageError(
            f"{directory} has no Matrix server of its own, which --bridge starts",
            hint="with --account, let a person in with --add --allow @NAME:SERVER",
        )
    if lookup.is_stopped(directory):
        raise lookup.explain_stopped(directory)
    config = config_files.read_last(directory / "bridge.json")
    url, user_id = config["homeserver_url"], f"@{name}:{config['server_name']}"
    password_file = directory / f"new-user-{name}.password"
    try:
        password = asyncio.run(register_user(url, name, secret_file, password_file))
    except TROUBLE as error:
        problem = f"could not register {user_id} at {url}: {error!r}"
        raise UnavailableError(problem, hint="repeat this command") from None
    chats = create_chats(directory, name, secret_file, password_file)
    if password:
        print(f"homeserver: {url}\nuser: {user_id}\npassword: {password}")
    else:
        print(f"{user_id} exists already, and keeps its password")
    if password and not chats:
        print(f"no chat was created; if a list limits who may ask, add {user_id} with --allow")
    print(*chats, sep="\n", end="\n" if chats else "", flush=True)
    password_file.unlink(missing_ok=True)


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(
        prog=f"{hints.program()} add-user",
        description="Create an account on the Matrix server of a running `corral up --bridge`, and "
        "print its password once. It gets a direct chat with each agent that it may use. An "
        "existing account keeps its password, and is invited to the chats that it lacks.",
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("name", metavar="NAME", help="the user's name without @ and server, such as kim")
    add("--dir", type=Path, help="default: the deployment of this directory, or the service")
    try:
        given = parser.parse_args(argv)
        if not NAME.fullmatch(given.name):
            parser.error("NAME takes up to 64 of a-z, 0-9, '.', '_' and '-', such as kim")
        add_user(lookup.find_deployment(given.dir), given.name)
    except SystemExit as error:
        return 64 if error.code else 0
    except KeyboardInterrupt:
        return 130
    except (CorralError, OSError) as error:
        print(f"add-user: {error}", file=sys.stderr)
        return getattr(error, "exit_code", 74)
    return 0
