"""The command `reset-encryption`."""

import click

from corral.bridge.cli.jobs import with_ledger
from corral.core.cli import Output, json_option
from corral.core.errors import UsageError


@click.command("reset-encryption")
@click.option("--yes", is_flag=True, help="Confirm that the keys are to be deleted.")
@json_option
@click.pass_obj
def reset_encryption(output: Output, yes: bool) -> None:
    """Delete all stored encryption keys.

    Use it, with the bridge stopped, if encryption_key was lost or exposed. Each ghost gets a new
    identity at the next start, and cannot read earlier messages. Jobs are kept.

    \b
    Example:
      a2a-bridge reset-encryption --yes
    """
    from corral.bridge.encryption.store import SQL

    if not yes:
        raise UsageError("deleting the encryption keys cannot be undone", hint="confirm with --yes")
    with_ledger(lambda ledger: ledger.execute(SQL["reset"]))
    output.show({"ok": True}, "deleted the encryption keys; start the bridge to create new ones")
