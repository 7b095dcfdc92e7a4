"""`cowboy pr` and `cowboy issue`: an agent's commands for its project's forge."""

from typing import IO, Final

import click

from corral.core.errors import UsageError
from corral.cowboy.cli.check_wait import wait_for_checks
from corral.cowboy.cli.forge_client import ask_proxy, describe_subject, require_proxy
from corral.cowboy.cli.post import load_secrets

BODY_FILE_MAX_BYTES: Final = 256 * 1024  # more than the longest description
_ALIASES: Final = {"view": "show", "create": "open", "checks": "wait"}

_page = click.option(
    "--page", type=click.IntRange(1), default=1, help="The page of a long discussion."
)
_comments = click.option("--comments", "-c", is_flag=True, hidden=True, expose_value=False)


class _Group(click.Group):
    """A group that also accepts the names which models know from gh."""

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return super().get_command(ctx, _ALIASES.get(cmd_name, cmd_name))


@click.group(cls=_Group)
def pr() -> None:
    """Open and follow pull requests.

    An isolated agent runs these in its clone, after `git push`. The project needs a token.
    Without a NUMBER or link, they mean the current branch's pull request.

    \b
    Example:
      cowboy pr open --title "Fix the cart" && cowboy pr wait
    """


@pr.command("open")
@click.option("--title", "-t", required=True, metavar="TEXT", help="The title.")
@click.option(
    "--body", "-b", metavar="TEXT", help="The description; an update without it keeps the old."
)
@click.option(
    "--body-file", "-F", type=click.File("rb"), help="Read the description from a file, or -."
)
@click.option("--base", "-B", metavar="BRANCH", help="Its target, in place of the project's base.")
@click.option(
    "--draft", "-d", is_flag=True, help="Open it as a draft, which a person marks as ready."
)
def open_pull(
    title: str, body: str | None, body_file: IO[bytes] | None, base: str | None, draft: bool
) -> None:
    """Open or update the branch's pull request.

    Prints its link. A repeat makes no second one.

    \b
    Example:
      cowboy pr open --title "Fix the cart" --body "The total now includes tax."
    """
    request = describe_subject()
    title, body = load_secrets().redact_json([title, _choose_body(body, body_file)])
    request |= {"title": title, "body": body, "base": base, "draft": draft}
    click.echo(ask_proxy("open", request)["text"])


@pr.command()
@click.option("--body", "-b", metavar="TEXT", help="The reply, as plain text.")
@click.option("--body-file", "-F", type=click.File("rb"), help="Read the reply from a file, or -.")
def comment(body: str | None, body_file: IO[bytes] | None) -> None:
    """Reply on the pull request, once.

    Only a follow-up turn can, in a project with forge_comments. Every reader of the repository
    sees the reply. A repeat posts no second one.

    \b
    Example:
      cowboy pr comment --body "The total is rounded once, after tax."
    """
    request = describe_subject()
    request["body"] = load_secrets().redact_json(_choose_body(body, body_file))
    click.echo(ask_proxy("comment", request)["text"])


@pr.command()
@click.argument("number", required=False)
@_page
@_comments
def show(number: str | None, page: int) -> None:
    """Show its state, checks and comments.

    Includes the end of a failed check's log, where the forge offers that. Downloads uploads, such
    as screenshots, and lists their paths.

    \b
    Example:
      cowboy pr show 12
    """
    click.echo(ask_proxy("show", describe_subject(number) | {"page": page})["text"])


@pr.command()
@click.argument("number", required=False)
@click.option(
    "--timeout",
    "timeout_s",
    type=click.IntRange(1, 86_400),
    default=3600,
    show_default=True,
    help="Seconds to wait in all.",
)
@click.option(
    "--settle",
    "settle_s",
    type=click.IntRange(1, 3600),
    default=30,
    show_default=True,
    help="Seconds to wait for a further check; twice that for the first.",
)
@click.option("--watch", is_flag=True, hidden=True, expose_value=False)
def wait(number: str | None, timeout_s: int, settle_s: int) -> int:
    """Wait for the pushed commit's checks.

    Exits with 0 if they pass, 1 for a failure or a conflict, 2 if none has run, 3 if they wait
    for a person, and 75 at the timeout. After a further push, it waits for that commit.

    \b
    Example:
      cowboy pr wait || cowboy pr show
    """
    return wait_for_checks(describe_subject(number), timeout_s, settle_s, click.echo)


@click.group(cls=_Group)
def issue() -> None:
    """Read issues, and state a task's result.

    For an isolated agent, in a project with a token.

    \b
    Example:
      cowboy issue show 2
    """


@issue.command("show")
@click.argument("number")
@_page
@_comments
def show_issue(number: str, page: int) -> None:
    """Show an issue and its comments.

    Downloads uploads, such as screenshots, and lists their paths. NUMBER can also be its link.

    \b
    Example:
      cowboy issue show 2
    """
    click.echo(ask_proxy("issue", describe_subject(number) | {"page": page})["text"])


@issue.command("result")
@click.argument("outcome", type=click.Choice(["asks", "no-change", "failed"]))
@click.argument("line")
def state_result(outcome: str, line: str) -> None:
    """Say why the task's issue is unresolved.

    LINE is the question, or the reason. It holds for this turn, and a repeat replaces it.

    \b
    Example:
      cowboy issue result asks "Which currency is the total in?"
    """
    require_proxy()
    request = {"outcome": outcome.replace("-", "_"), "line": load_secrets().redact_json(line)}
    click.echo(ask_proxy("result", request)["text"])


def _choose_body(body: str | None, file: IO[bytes] | None) -> str | None:
    if file is None:
        return body
    if body is not None:
        raise UsageError("use either --body or --body-file")
    data = file.read(BODY_FILE_MAX_BYTES + 1)
    if len(data) > BODY_FILE_MAX_BYTES:
        raise UsageError(f"--body-file has more than {BODY_FILE_MAX_BYTES} bytes")
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError:
        raise UsageError("--body-file is not UTF-8 text") from None
