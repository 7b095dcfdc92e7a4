"""Shell completion for repositories, profiles, sessions and messages. Errors yield no items."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

import click
from click.shell_completion import CompletionItem

from corral.core.errors import CorralError
from corral.tamq import host_config
from corral.tamq.cli.connect import Target
from corral.tamq.protocol.requests import PAGE_DEFAULT

TIMEOUT_S: Final = 1.0

Complete = Callable[[click.Context, click.Parameter, str], list[CompletionItem]]


def repos(context: click.Context, _: click.Parameter, start: str) -> list[CompletionItem]:
    """Complete repository names from the registry."""
    from corral.core.settings import load
    from corral.tamq.registry import Registry
    from corral.tamq.settings import TamqSettings

    _place(context)
    try:
        registry = Registry(load(TamqSettings).gita_repos)
        registry.refresh()
    except CorralError:
        return []
    return _matching_items(registry.names(), start)


def profiles(context: click.Context, _: click.Parameter, start: str) -> list[CompletionItem]:
    """Built-in profiles and those of the operator's file."""
    from corral.core.settings import load
    from corral.tamq.delivery.open_terminal import Sessions
    from corral.tamq.settings import TamqSettings

    _place(context)
    try:
        return _matching_items(sorted(Sessions(load(TamqSettings).profiles).profiles), start)
    except CorralError:
        return []


def endpoints(context: click.Context, _: click.Parameter, start: str) -> list[CompletionItem]:
    """Ids of live sessions."""
    sessions = _request(context, {"op": "endpoints"}).get("endpoints", [])
    return [
        CompletionItem(session["endpoint_id"], help=",".join(session["repos"]))
        for session in sessions
        if session["endpoint_id"].startswith(start)
    ]


def messages(state: str | None = None) -> Complete:
    """Ids of the newest messages, in one state or in any."""

    def complete(context: click.Context, _: click.Parameter, start: str) -> list[CompletionItem]:
        page = {"op": "history", "state": state, "limit": PAGE_DEFAULT}
        receipts = _request(context, page).get("messages", [])
        return _matching_items((str(receipt["message_id"]) for receipt in receipts), start)

    return complete


def message_argument[CommandT: Callable[..., Any]](
    state: str | None = None,
) -> Callable[[CommandT], CommandT]:
    """The argument MESSAGE_ID, completed from those in one state or in any."""
    return click.argument("message_id", shell_complete=messages(state))


def repo_option[CommandT: Callable[..., Any]](
    *names: str, **attributes: Any
) -> Callable[[CommandT], CommandT]:
    """The option `--repo NAME`, completed from the registry."""
    return click.option("--repo", *names, metavar="NAME", shell_complete=repos, **attributes)


def endpoint_option[CommandT: Callable[..., Any]]() -> Callable[[CommandT], CommandT]:
    text = "Target session, if several serve the repository."
    return click.option("--endpoint", metavar="ID", help=text, shell_complete=endpoints)


def _place(context: click.Context) -> Target:
    """Build the `Target` here, because click skips the group's callback during completion."""
    options = context.find_root().params
    host_config.select_settings_file(options.get("user"))
    return Target(options.get("socket"), options.get("user"))


def _request(context: click.Context, fields: Mapping[str, object]) -> dict[str, Any]:
    try:
        return _place(context).ask(fields, TIMEOUT_S)
    except CorralError:
        return {}


def _matching_items(names: Iterable[str], start: str) -> list[CompletionItem]:
    return [CompletionItem(name) for name in names if name.startswith(start)]
