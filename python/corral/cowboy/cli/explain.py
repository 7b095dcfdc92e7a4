"""The `cowboy explain` and `cowboy resubmit` commands."""

import sys
from typing import TYPE_CHECKING, Any

import click

from corral.core.cli import Output, json_option
from corral.core.errors import CorralError, UsageError
from corral.cowboy.cli.common import (
    COMMAND_TIMEOUT_S,
    agent_argument,
    request_daemon,
    settings_of_host,
    source_option,
)

if TYPE_CHECKING:
    from corral.cowboy.explain.collect import Case


@click.command()
@agent_argument()
@click.argument("id_", metavar="ID")
@source_option
@click.option("--show-content", is_flag=True, help="Also print the message's content.")
@json_option
@click.pass_obj
def explain(output: Output, agent: str, id_: str, source: str | None, show_content: bool) -> None:
    """Explain what happened to a message.

    ID is an inbox entry id, a turn id, an outbox entry id or the producer's message id. If the
    daemon or Redis is unavailable, it shows what the other one has. Writes nothing.

    \b
    Examples:
      cowboy explain scout 1732935482123-0
      cowboy explain scout scout.a2a.1.1732935482123-0 --json
    """
    from corral.cowboy.cli import explain_output
    from corral.cowboy.explain import collect

    cases = collect.cases_of(settings_of_host(), agent, id_, source)
    fields = [explain_output.fields(case, content=show_content) for case in cases]
    text = "\n\n".join(explain_output.text(case, content=show_content) for case in cases)
    output.show({"agent": agent, "id": id_, "explanations": fields}, text)


@click.command()
@agent_argument()
@click.argument("id_", metavar="ID")
@source_option
@click.option(
    "--reconciled",
    required=True,
    metavar="NOTE",
    help="The first run's side effects; stored in the new entry and in the ledger.",
)
@click.option("--content", metavar="TEXT|-", help="The text, if it was trimmed; - reads stdin.")
@click.option(
    "--not-retried", is_flag=True, help="You have checked that the bridge has no retry of it."
)
@json_option
@click.pass_obj
def resubmit(
    output: Output,
    agent: str,
    id_: str,
    source: str | None,
    reconciled: str,
    content: str | None,
    not_retried: bool = False,
) -> None:
    """Resend a message that got no reply.

    Keeps the sender and channel. Refuses if the turn could still run or has a reply. Check the
    first run's side effects before you use this.

    \b
    Example:
      cowboy resubmit scout 1732935482123-0 --reconciled "no mail was sent, nothing written"
    """
    from corral.cowboy.explain import collect
    from corral.cowboy.explain import resubmit as resubmission

    resubmission.check_note(reconciled)
    settings = settings_of_host()
    cases = collect.cases_of(settings, agent, id_, source)
    if len(cases) > 1:
        names = ", ".join(case.source.source for case in cases)
        raise UsageError(f"several sources could have {id_}: {names}", hint="choose with --source")
    (case,) = cases
    body = _body(content, case)
    again = resubmission.decide(case.entry, case.known, case.evidence, reconciled, body)
    turn: Any = case.known.turn
    if case.may_be_retried and not not_retried:
        raise resubmission.ResubmitRefusedError(
            f"{case.entry} was not resubmitted: the bridge may retry it by itself",
            hint=f"if 'corral trace {turn['turn_id']}' shows no retry, add --not-retried",
            ids={"entry": case.entry},
        )
    entry_id = _send(case, again)
    fields = {
        "entry_id": entry_id,
        "message_id": again.message_id,
        "resubmit_of": again.resubmit_of,
        "stream": case.source.stream,
        "recorded": _record(agent, turn["turn_id"], entry_id, reconciled),
    }
    text = f"entry {entry_id}, message {again.message_id}, in place of {again.resubmit_of}"
    if not fields["recorded"]:
        text += (
            "\nthe daemon could not record the resubmission; the entry's resubmit_of field has it"
        )
    output.show(fields, text)


def _body(content: str | None, case: Case) -> bytes | None:
    """Return the text of `--content`, or None if the option is not given."""
    import os

    limit = case.source.content_limit_bytes
    if content == "-":
        data = sys.stdin.buffer.read(limit + 1)
    elif content is None:
        return None
    else:
        data = os.fsencode(content)
    if not data.strip() or len(data) > limit:
        raise UsageError(f"the content must have 1 to {limit} bytes")
    return data


def _send(case: Case, again: Any) -> str:
    """Add the resubmission to the source's inbox, and return its entry id."""
    import asyncio

    from corral.cowboy.streams import admin
    from corral.cowboy.streams.admin_access import operator_endpoint

    endpoint = operator_endpoint(settings_of_host())
    return asyncio.run(admin.add(endpoint, case.source, again.fields(), again.message_id, _REPEAT))


_REPEAT = "repeat the same command: duplicates are ignored"


def _record(agent: str, turn_id: str, entry_id: str, note: str) -> bool:
    """Note the resubmission in the ledger. Return whether the daemon confirmed that."""
    request = {"op": "resubmitted", "turn_id": turn_id, "as": entry_id, "note": note}
    try:
        request_daemon(agent, request, COMMAND_TIMEOUT_S)
    except CorralError:
        return False
    return True
