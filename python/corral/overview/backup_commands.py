"""The commands `corral backup` and `corral restore`."""

import contextlib
import dataclasses
import functools
import os
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from corral.core.cli import EXIT_UNHEALTHY, Output, json_option
from corral.core.errors import CorralError, UsageError

if TYPE_CHECKING:
    from corral.backup.manifest import Manifest

BLOCKED: Final = (
    "If `cowboy status` shows a source as blocked, Redis is newer than the ledger: run"
    " `cowboy adopt AGENT` and follow its advice, or restore another backup."
)
folder = click.argument(
    "folder", metavar="BACKUP", type=click.Path(path_type=Path, file_okay=False)
)
deployment_option = click.option(
    "--dir",
    "deployment",
    type=click.Path(path_type=Path, file_okay=False),
    help="The directory of a `corral up`. Leave it out for a NixOS host.",
)


@click.command()
@folder
@deployment_option
@json_option
@click.pass_obj
def backup(output: Output, folder: Path, deployment: Path | None = None) -> int:
    """Back up a `corral up` or a NixOS host into BACKUP.

    The folder must be new or empty. The services keep running. It will hold messages, secrets and
    encryption keys: keep it as private as the host. Run it as root on a NixOS host.

    If a file outside the stores cannot be read, it saves the rest and exits with status 1.

    \b
    Examples:
      corral backup --dir "$(corral up --bridge --print-dir)" ~/corral-monday
      corral backup /var/backup/corral/monday
    """
    from corral.backup import create
    from corral.backup.paths import Host

    if deployment := _choose_deployment(deployment):
        from corral.local.backups.create import create_backup
        from corral.local.locating.own_path import restrict_path

        os.umask(0o077)
        with restrict_path([deployment]):
            save = functools.partial(create_backup, deployment, folder.absolute(), _print_progress)
            manifest = _report_outcome(deployment, save)
    else:
        _prepare_process()
        manifest = create.create_backup(Host(), folder.absolute(), _print_progress)
    text = f"{folder}: {len(manifest.files)} files"
    if manifest.missing:
        text += f"; it {_describe_gap(manifest)}, and the rest can be restored"
    output.show({"path": str(folder), **manifest.model_dump(exclude={"format"})}, text)
    return EXIT_UNHEALTHY if manifest.missing else 0


@click.command()
@folder
@deployment_option
@click.option("--check", is_flag=True, help="Verify the checksums in BACKUP; restore nothing.")
@click.option("--replace", is_flag=True, help="Replace existing state; on NixOS it is lost.")
@click.option("--keep-synapse", is_flag=True, help="Restore everything except Synapse.")
@json_option
@click.pass_obj
def restore(
    output: Output,
    folder: Path,
    check: bool,
    replace: bool,
    keep_synapse: bool = False,
    deployment: Path | None = None,
) -> None:
    """Restore the backup in the folder BACKUP.

    Stop the services first. On a NixOS host, leave PostgreSQL running and run this as root. Nothing
    is changed if a file is damaged, a service is running, or state exists and --replace is not
    given. If a restore is interrupted, repeat it with --replace before you start anything.

    \b
    Examples:
      corral restore --check /var/backup/corral/monday
      corral restore --dir ~/corral ~/corral-monday
      corral restore /var/backup/corral/monday
    """
    from corral.backup.paths import Host
    from corral.backup.restore import restore, verify_backup

    if check:
        manifest = verify_backup(folder.absolute(), _print_progress)
        gap = f", but it {_describe_gap(manifest)}" if manifest.missing else ""
        output.show(manifest.model_dump(exclude={"format"}), f"{folder} is intact{gap}")
        return
    if deployment and keep_synapse:
        raise UsageError("--keep-synapse cannot be combined with --dir")
    if deployment:
        commands = _restore_deployment(deployment.resolve(), folder.absolute(), replace=replace)
    else:
        _prepare_process()
        commands = restore(
            Host(), folder.absolute(), _print_progress, replace=replace, keep_synapse=keep_synapse
        )
    lines = ["Next:", *(f"  {command}" for command in commands), BLOCKED]
    output.show({"restored": str(folder), "next": commands}, "\n".join(lines))


def _choose_deployment(chosen: Path | None) -> Path | None:
    """Without --dir, the host's services come before the current directory's deployment."""
    from corral.backup.paths import Host
    from corral.local.locating.lookup import Purpose, find_deployment

    if chosen:
        return find_deployment(chosen)
    if os.geteuid() == 0 and Host().places():
        return None
    try:
        return find_deployment(None, Purpose.BACK_UP)
    except UsageError:
        return None


def _describe_gap(manifest: Manifest) -> str:
    count = len(manifest.missing)
    return f"lacks {count} unreadable {'path' if count == 1 else 'paths'}"


def _report_outcome(deployment: Path, save: Callable[[], Manifest]) -> Manifest:
    """Have the bridge tell the operator of a failure. On NixOS, the failed unit is reported."""
    from corral import programs
    from corral.overview.lines import Line
    from corral.overview.operator_actions import report_faults

    hint = "run corral backup, and read its output"
    failure = Line("backup", "backup", "bad", "the latest backup failed", hint)
    lines = [failure]  # also for an unexpected error
    try:
        manifest = save()
        if manifest.missing:
            lines = [
                dataclasses.replace(failure, text=f"the latest backup {_describe_gap(manifest)}")
            ]
        else:
            lines = []
    except CorralError as error:
        lines = [dataclasses.replace(failure, text=f"{failure.text}: {error.message}")]
        raise
    finally:
        with contextlib.suppress(CorralError):
            variables = programs.build_variables([deployment], os.environ["PATH"])
            report_faults("backup", lines, variables)
    return manifest


def _restore_deployment(directory: Path, source: Path, *, replace: bool) -> list[str]:
    """Return the commands to run next."""
    from corral.local import hints
    from corral.local.backups.restore import restore
    from corral.local.locating import own_path
    from corral.local.stack import unit_file

    start = "up"
    with contextlib.suppress(CorralError):  # a unit that Corral did not write
        if unit_file.read_directory() == directory:
            start = "service install"
    os.umask(0o077)
    with own_path.restrict_path([directory]):
        restore(directory, source, _print_progress, replace=replace)
    option = shlex.join(["--dir", str(directory)])
    return [f"{hints.program()} {command} {option}" for command in (start, "doctor")]


def _prepare_process() -> None:
    if os.geteuid() != 0:
        raise UsageError(
            "this command needs the files of every service",
            hint="run it as root, or pass the --dir of a `corral up`",
        )
    from corral.backup.paths import Host
    from corral.local.locating.own_path import build_path

    os.umask(0o077)
    os.environ["PATH"] = Host().search_path(build_path())


def _print_progress(line: str) -> None:
    click.echo(line, err=True)
