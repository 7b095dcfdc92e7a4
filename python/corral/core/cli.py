"""Command-line basics: exit codes, error output and `--json`. Imports nothing slow."""

import atexit
import functools
import gc
import json
import sys
import traceback
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, Final, NoReturn

import click

from corral.core.errors import CorralError, UsageError

EXIT_UNHEALTHY: Final = 1
EXIT_USAGE: Final = 64
EXIT_INTERNAL: Final = 70
EXIT_INTERRUPTED: Final = 130


@dataclass
class Output:
    """A command's output format: text, or JSON with `--json`."""

    as_json: bool = False
    program: str = "corral"

    def show(self, fields: Mapping[str, Any], text: str) -> None:
        """Print `fields` as JSON, or else `text`."""
        click.echo(json.dumps(fields, indent=2) if self.as_json else text)

    def show_error(self, error: CorralError) -> None:
        """Print the message and hint to standard error, or as JSON to standard output."""
        if self.as_json:
            click.echo(json.dumps({"ok": False, "error": error.as_dict()}, indent=2))
        else:
            click.echo(f"{self.program}: {error.message}", err=True)
            if error.hint:
                click.echo(f"hint: {error.hint}", err=True)


class ProgramGroup(click.Group):
    """A click group that maps every failure to its documented exit code."""

    program: ClassVar[str] = "corral"

    def main(
        self,
        args: Any = None,
        prog_name: str | None = None,
        complete_var: str | None = None,
        standalone_mode: bool = True,
        windows_expand_args: bool = True,
        **extra: Any,
    ) -> Any:
        output = Output(program=self.program)
        arguments = sys.argv[1:] if args is None else list(args)
        try:
            result = super().main(
                arguments,
                prog_name or self.program,
                complete_var,
                standalone_mode=False,
                windows_expand_args=windows_expand_args,
                obj=output,
                **extra,
            )
        except click.ClickException as error:
            # Parsing may fail before click has processed `--json`.
            if "--json" in arguments:
                output.as_json = True
            if output.as_json:
                output.show_error(UsageError(error.format_message()))
            else:
                error.show()
            sys.exit(EXIT_USAGE)
        except click.Abort, KeyboardInterrupt:
            click.echo(f"{self.program}: interrupted", err=True)
            sys.exit(EXIT_INTERRUPTED)
        except Exception as error:
            _exit_with_error(error, output)
        sys.exit(result if isinstance(result, int) else 0)


def _exit_with_error(error: Exception, output: Output) -> NoReturn:
    faults = list(_flatten_group(error))
    reported = next((fault for fault in faults if isinstance(fault, CorralError)), None)
    if reported is None:
        # Print only the frames: an unexpected exception's text may quote content or a secret.
        for fault in faults:
            click.echo(f"{type(fault).__name__} at", err=True)
            click.echo("".join(traceback.format_tb(fault.__traceback__)), err=True, nl=False)
        reported = CorralError(
            "internal error: " + ", ".join(type(fault).__name__ for fault in faults),
            hint="report it with the lines above",
        )
    output.show_error(reported)
    sys.exit(EXIT_INTERNAL if reported.code == CorralError.code else reported.exit_code)


def _flatten_group(error: BaseException) -> Iterator[BaseException]:
    """Yield `error`, or the exceptions inside it if it is an exception group."""
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from _flatten_group(inner)
    else:
        yield error


@functools.cache
def defer_garbage_collection() -> None:
    """Call before a command's imports: collecting them takes up to a fifth of its start-up."""
    gc.set_threshold(50_000)
    atexit.register(gc.freeze)


log_level_option = click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    default="info",
    show_default=True,
    help="Minimum log level.",
)


def json_option[CommandT: Callable[..., Any]](command: CommandT) -> CommandT:
    """Add `--json`. The option is eager, so that it also applies to usage errors."""

    def set_format(context: click.Context, _: click.Parameter, value: bool) -> None:
        context.ensure_object(Output).as_json = value

    return click.option(
        "--json",
        is_flag=True,
        is_eager=True,
        expose_value=False,
        callback=set_format,
        help="Print JSON, errors included.",
    )(command)
