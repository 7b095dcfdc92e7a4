"""The stored state of an account's cross-signing, and the next step for its owner."""

import shlex
from collections.abc import Mapping
from datetime import timedelta
from enum import StrEnum
from typing import Any, Final

from corral.bridge.account.problems import Advice
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/cross_signing.sql")
APPROVAL_WAIT: Final = timedelta(minutes=10)
_EFFECT: Final = "so apps show the agent's device as unverified or ignore it"


class SigningState(StrEnum):
    SIGNED = "signed"
    KEPT = "kept"  # another client's keys, which nobody has agreed to replace
    NEEDS_APPROVAL = "needs_approval"  # in a browser
    NEEDS_PASSWORD = "needs_password"  # noqa: S105
    REFUSED = "refused"


def explain_unsigned(agent: str, row: Mapping[str, Any] | None) -> Advice | None:
    """Return None unless the row shows an unsigned device of an account that is still ours."""
    if row is None or row["is_displaced"]:
        return None
    match row["state"]:
        case SigningState.KEPT:
            text = "already has cross-signing keys"
            hint = _explain_consent(agent, row)
        case SigningState.NEEDS_APPROVAL:
            text = "needs approval to replace its cross-signing keys"
            hint = (
                f"open {row['approval_url']} in a browser, signed in as {row['user_id']} and not "
                "as yourself, and approve the reset; the bridge keeps trying"
            )
        case SigningState.NEEDS_PASSWORD:
            text = "cannot set its cross-signing keys with an access token"
            hint = f"set agents.{agent}.account_password_file in place of the token, and restart"
        case SigningState.REFUSED:
            text = "was refused new cross-signing keys by its homeserver"
            hint = "check that the password file is current, and restart; the log has the error"
        case _:
            return None
    waiting = "; new invitations wait for now" if row["is_held"] else ""
    return Advice(f"{text}, {_EFFECT}{waiting}", hint)


def _explain_consent(agent: str, row: Mapping[str, Any]) -> str:
    setting = f"agents.{agent}.replace_cross_signing"
    step = f"set {setting} and restart"
    if row["has_setting"]:
        step = f"restart once without {setting} and then with it"
    return (
        "if only the agent uses this account, repeat `corral up` or `corral service install` with "
        f"--replace-cross-signing {shlex.quote(row['user_id'])}, or {step}"
    )
