"""The hidden commands through which `corral messages` and `corral console` read a service.

`requests QUERY` answers a `listing.Query`, given as JSON. `query` reads one command per line, as a
JSON array of words, and prints each result as one line of JSON. It accepts only read-only commands.
A page that refreshes itself therefore starts each program once.
"""

import contextlib
import io
import json
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click

from corral.core import codec
from corral.core.cli import Output, defer_garbage_collection, json_option
from corral.core.errors import UsageError

if TYPE_CHECKING:
    from corral.core.diagnosis.listing import Query

Lister = Callable[["Query"], Mapping[str, Any]]


def add_query_commands(cli: click.Group, list_requests: Lister, *read_only: str) -> None:
    """Add both commands. `query` accepts `status`, `requests` and those in `read_only`."""
    allowed = [command.split() for command in ("status", "requests", *read_only)]

    @cli.command(hidden=True)
    @click.argument("text", metavar="QUERY")
    @json_option
    @click.pass_obj
    def requests(output: Output, text: str) -> None:
        from corral.core.diagnosis.listing import Query

        response = list_requests(Query.parse(codec.parse(text)))
        output.show(response, json.dumps(response))

    @cli.command(hidden=True)
    @json_option
    def query() -> None:
        defer_garbage_collection()
        for line in sys.stdin:
            click.echo(_run_command(cli, allowed, codec.parse(line)))


def _run_command(cli: click.Group, allowed: Sequence[list[str]], words: Any) -> str:
    printed = io.StringIO()
    with contextlib.redirect_stdout(printed), contextlib.suppress(SystemExit):
        if _is_allowed(words, allowed):
            cli.main([*map(str, words), "--json"])
        else:
            Output(as_json=True).show_error(UsageError("not a read-only command"))
    return printed.getvalue().replace("\n", "")


def _is_allowed(words: object, allowed: Sequence[list[str]]) -> bool:
    if not isinstance(words, list):
        return False
    return any(words[: len(command)] == command for command in allowed)
