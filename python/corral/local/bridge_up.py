"""`corral up --bridge`: run a Matrix homeserver, the bridge and its agents until Ctrl-C.

The directory keeps accounts, rooms, jobs and tasks for the next start.
"""

import argparse
import asyncio
import json
import shlex
import sys
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

from corral.core.recurrence import find_local_zone
from corral.local import hints, up_options
from corral.local.servers.supervisor import Supervisor
from corral.local.stack import agent_host, own_agent
from corral.local.stack.bridge import (
    A2A_NAME,
    AGENT_NAME,
    BRIDGE,
    PERSON,
    PROCESSES,
    SERVER_NAME,
    START_TIMEOUT_S,
    BridgeStack,
    Options,
    room_alias,
)
from corral.local.stack.console import run_console
from corral.local.stack.crash_loops import run_watched
from corral.local.stack.lifecycle import announce, print_events, run_until_interrupted


def parse(argv: Sequence[str]) -> Options:
    return options_from(up_options.parse(["--bridge", *argv]))


def options_from(given: argparse.Namespace) -> Options:
    a2a = {"url": given.a2a, "display_name": A2A_NAME.capitalize()} if given.a2a else {}
    if given.a2a_token_file:
        a2a["token_file"] = str(given.a2a_token_file.absolute())
    for name, _, value in (setting.partition("=") for setting in given.a2a_setting):
        text = str(Path(value).absolute()) if name.endswith("_file") else value
        a2a[name] = text.split() if name == "oauth_scopes" else text
    settings: dict[str, Any] = {
        "order": "conversation",
        "agent_share": 0.75,
        "encryption": True,
        "time_zone": find_local_zone(),
        "merge_messages": _merges(given.dir),
        "unprompted_budget": {"runs": 100, "run_time_s": 7_200, "cost": 10},
    }
    options = Options(
        given.dir, given.synapse_database, settings, gateway=True, own=given.own, a2a=a2a
    )
    place = {"agent": _default_agent(options), "room": room_alias(PERSON)}
    hook, user = place | {"auth": "bearer"}, f"@{PERSON}:{SERVER_NAME}"
    for name, schedule in getattr(given, "schedule", ()):
        settings.setdefault("schedules", {})[name] = place | schedule | {"owner": user}
    for name, _, prompt in (pair.partition("=") for pair in getattr(given, "webhook", ())):
        hooks = settings.setdefault("webhooks", {})
        hooks[name] = hook | {"prompt": prompt, "approver": user}
    for name, _, value in (pair.partition("=") for pair in getattr(given, "bridge_setting", ())):
        _set_nested(settings, name.split("."), value)
    return options


def _set_nested(settings: dict[str, Any], path: Sequence[str], text: str) -> None:
    for key in path[:-1]:
        if not isinstance(settings.get(key), dict):
            settings[key] = {}
        settings = settings[key]
    try:
        settings[path[-1]] = json.loads(text)
    except ValueError:
        settings[path[-1]] = str(Path(text).absolute()) if path[-1].endswith("_file") else text


def _merges(directory: Path) -> bool:
    """Merging is on for a new deployment. An existing one keeps its setting."""
    config = directory / "bridge.json"
    return not config.exists() or bool(json.loads(config.read_bytes()).get("merge_messages"))


def _default_agent(options: Options) -> str:
    return A2A_NAME if options.a2a else agent_host.AGENT_NAME if options.own else AGENT_NAME


async def up(options: Options) -> None:
    """Run all services until cancelled."""
    async with BridgeStack(options) as stack, run_console(options.directory) as describe_console:
        if options.own:
            own_agent.save(options.own, options.directory)
        supervisors = [stack.supervisor, *([stack.side.supervisor] if stack.side else [])]
        await run_watched(_serve(stack, supervisors, describe_console), *supervisors)


async def _serve(
    stack: BridgeStack,
    supervisors: Sequence[Supervisor],
    describe_console: Callable[[], Awaitable[str]],
) -> None:
    if stack.side is not None:
        print(f"up: starting {', '.join(agent_host.PROCESSES)} …", file=sys.stderr, flush=True)
        await stack.side.start(START_TIMEOUT_S)
    for name in PROCESSES:
        print(f"up: starting {name} …", file=sys.stderr, flush=True)
        await stack.start(name)
    person = await stack.person()
    async with person:
        await stack.room(person)
    console = await describe_console()
    announce(stack.base, _default_agent(stack.options))
    print_usage(stack, console)
    await asyncio.gather(
        *(print_events(supervisor) for supervisor in supervisors),
        *(supervisor.failure() for supervisor in supervisors),
    )


def print_usage(stack: BridgeStack, console: str = "") -> None:
    """Print how to talk to the agent, with a Matrix client and without one."""
    print(
        f"up: ready; logs in {stack.supervisor.logs}; Ctrl-C ends it\n"
        "Log in with any Matrix client:\n"
        f"  homeserver {stack.homeserver.url}   user {PERSON}   "
        f"password {stack.facts['password']}\n"
        f"  in the room 'Try the bridge', write: @{_default_agent(stack.options)} hello\n"
        f"  agents: {', '.join(stack.ghosts)}\n"
        "Or, in another shell:\n"
        f"  {hints.program()} say --dir {shlex.quote(str(stack.base))} hello\n{console}".rstrip(),
        flush=True,
    )
    for name, hook in stack.settings.webhooks.items():
        url, secret = stack.webhook_url(name), shlex.quote(str(hook.secret_file))
        how = f"{url}, signed for {hook.auth} with the secret in {secret}"
        if hook.auth == "bearer":
            how = f'curl {url} -H "Authorization: Bearer $(cat {secret})" -d hello'
        print(f"Webhook {name}:\n  {how}", flush=True)


def main(argv: Sequence[str]) -> int:
    try:
        return run(parse(argv))
    except SystemExit as error:
        return 64 if error.code else 0


def run(options: Options) -> int:
    logs = options.directory / "logs"

    async def work() -> None:
        options.directory.chmod(0o711)
        await up(options)

    return run_until_interrupted(
        options.directory, work, f"{logs / BRIDGE}.log and the others there"
    )
