"""The command `take-over`."""

import click

from corral.bridge.cli.jobs import load_settings, with_ledger
from corral.core.cli import Output, json_option
from corral.core.errors import UsageError


@click.command("take-over")
@click.argument("agents", nargs=-1, metavar="[AGENT]...")
@json_option
@click.pass_obj
def take_over(output: Output, agents: tuple[str, ...]) -> None:
    """Take accounts over from another deployment.

    The other deployment stops using the Matrix accounts of these agents (default: all). The
    bridge must be running, or start again within 15 minutes.

    \b
    Example:
      a2a-bridge take-over
    """
    from corral.bridge.account.claims import allow_take_over

    configured = load_settings().agents
    known = {key: agent.account for key, agent in configured.items() if agent.account}
    if not known:
        raise UsageError("no agent has an ordinary Matrix account")
    for agent in agents:
        if agent not in known:
            raise UsageError(f"there is no agent {agent!r}", hint=f"use {' or '.join(known)}")
    user_ids = [known[agent] for agent in agents or known]
    with_ledger(lambda ledger: allow_take_over(ledger, user_ids))
    text = f"the bridge may now take over {', '.join(user_ids)}; check with: a2a-bridge status"
    output.show({"ok": True, "accounts": user_ids}, text)
