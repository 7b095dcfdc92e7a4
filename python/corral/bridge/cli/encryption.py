"""The commands `reset-encryption` and `trust-identity`."""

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


@click.command("trust-identity")
@click.argument("user_id", metavar="USER")
@json_option
@click.pass_obj
def trust_identity(output: Output, user_id: str) -> None:
    """Accept a user's changed encryption keys.

    First confirm with the user that they reset them: a stolen password can do the same.

    \b
    Example:
      a2a-bridge trust-identity @alice:example.org
    """
    from corral.bridge.encryption.outcomes import SQL

    rows = with_ledger(lambda ledger: ledger.fetch(SQL["trust_identity"], user_id))
    if not rows:
        raise UsageError(f"no key of {user_id!r} has changed", hint="run a2a-bridge doctor")
    output.show({"ok": True, "keys": len(rows)}, f"accepted the new keys of {user_id}")
