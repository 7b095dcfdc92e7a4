"""The commands `corral backup` and `corral restore`."""

import os
from pathlib import Path
from typing import Final

import click

from corral.core.cli import Output, json_option
from corral.core.errors import UsageError

BLOCKED: Final = (
    "If `cowboy status` shows a source as blocked, Redis is newer than the ledger: run"
    " `cowboy adopt AGENT` and follow its advice, or restore another backup."
)
folder = click.argument("folder", metavar="DIR", type=click.Path(path_type=Path, file_okay=False))


@click.command()
@folder
@json_option
@click.pass_obj
def backup(output: Output, folder: Path) -> None:
    """Back up all services of this host into DIR.

    DIR must be new or empty. The services keep running. The backup contains messages, secrets and
    encryption keys: keep it as private as the host. Run it as root on a NixOS host.

    \b
    Example:
      corral backup /var/backup/corral/monday
    """
    from corral.backup import create
    from corral.backup.paths import Host

    _prepare_process()
    done = create.create_backup(Host(), folder.absolute(), _print_progress)
    text = f"{folder}: {len(done.files)} files"
    output.show({"path": str(folder), **done.model_dump(exclude={"format"})}, text)


@click.command()
@folder
@click.option("--check", is_flag=True, help="Verify the checksums in DIR; restore nothing.")
@click.option("--replace", is_flag=True, help="Overwrite existing state, which is lost.")
@click.option("--keep-synapse", is_flag=True, help="Restore everything except Synapse.")
@json_option
@click.pass_obj
def restore(
    output: Output, folder: Path, check: bool, replace: bool, keep_synapse: bool = False
) -> None:
    """Restore the backup in DIR.

    Stop the services first, but leave PostgreSQL running. Nothing is changed if a file is damaged,
    a service is running, or state exists and --replace is not given. If a restore is interrupted,
    repeat it with --replace before you start anything. Run it as root on a NixOS host.

    \b
    Examples:
      corral restore --check /var/backup/corral/monday
      corral restore /var/backup/corral/monday
    """
    from corral.backup.paths import Host
    from corral.backup.restore import restore, verify_backup

    if check:
        manifest = verify_backup(folder.absolute(), _print_progress)
        output.show(manifest.model_dump(exclude={"format"}), f"{folder} is intact")
        return
    _prepare_process()
    commands = restore(
        Host(), folder.absolute(), _print_progress, replace=replace, keep_synapse=keep_synapse
    )
    lines = ["Next:", *(f"  {command}" for command in commands), BLOCKED]
    output.show({"restored": str(folder), "next": commands}, "\n".join(lines))


def _prepare_process() -> None:
    if os.geteuid() != 0:
        raise UsageError("this command needs the files of every service", hint="run it as root")
    from corral.backup.paths import Host

    os.umask(0o077)
    os.environ["PATH"] = Host().search_path(os.environ.get("PATH", os.defpath))


def _print_progress(line: str) -> None:
    click.echo(line, err=True)
