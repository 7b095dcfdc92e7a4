"""Why a homeserver refuses an account, and what its owner can do about it. No I/O."""

from typing import Final, NamedTuple

from corral.core.http.proxies import CERTIFICATE_HINT


class Advice(NamedTuple):
    """`text` follows the account's user id."""

    text: str
    hint: str


IN_USE: Final = "account_in_use"
TAKEN_OVER: Final = "account_taken_over"
RESTORED_ELSEWHERE: Final = "account_restored_elsewhere"
NOT_OURS: Final = (IN_USE, TAKEN_OVER, RESTORED_ELSEWHERE)
_HOW_TO_TAKE_OVER: Final = (
    "to use it here and stop the other one, add --take-over once to `corral up` or `corral service "
    "install`, or run `a2a-bridge take-over`; to keep both, give this agent another account"
)
_HOW_TO_RENEW: Final = "put a new access token into the token file, or use a password"
ADVICE: Final = {
    "password_wrong": Advice(
        "cannot log in: the password is wrong, or the account is unknown or deactivated",
        "try it in a Matrix app, and put the current password into the password file",
    ),
    "password_unsupported": Advice(
        "cannot log in: its homeserver does not accept passwords", "use an access token"
    ),
    "login_refused": Advice(
        "was refused a login by its homeserver",
        "sign in to the account in a browser or a Matrix app, and resolve that",
    ),
    "login_limited": Advice(
        "has logged in too often, and its homeserver asks for a pause",
        "wait a few minutes; the bridge tries again by itself",
    ),
    "credentials_unreadable": Advice(
        "has no readable password or token file", "check the file's path, content and permissions"
    ),
    "token_expired": Advice("has an expired access token", _HOW_TO_RENEW),
    "token_unknown": Advice(
        "has an access token that is wrong, or whose device was deleted or logged out",
        _HOW_TO_RENEW,
    ),
    "token_of_other_user": Advice(
        "is not the user to whom the password or token belongs",
        "correct the account's user id, which is case-sensitive and usually all lower-case, "
        "or use its own password or token",
    ),
    "token_without_device": Advice(
        "has an access token without a device, which cannot receive encryption keys", _HOW_TO_RENEW
    ),
    "device_in_use": Advice(
        "has an access token whose device already has the encryption keys of another client",
        "use a token that no Matrix app has used, or a password",
    ),
    IN_USE: Advice(
        "belongs to another deployment, in another directory or on another machine",
        _HOW_TO_TAKE_OVER,
    ),
    TAKEN_OVER: Advice(
        "was taken over by another deployment, so this one has stopped using it", _HOW_TO_TAKE_OVER
    ),
    RESTORED_ELSEWHERE: Advice(
        "was taken over by a restored copy of this deployment, so this one has stopped using it",
        _HOW_TO_TAKE_OVER,
    ),
    "account_deactivated": Advice("is deactivated", "create another account for the agent"),
    "account_locked": Advice(
        "is locked, suspended or expired", "ask the homeserver's administrator to restore it"
    ),
    "terms_not_accepted": Advice(
        "has not accepted its homeserver's terms",
        "log in as the account in a Matrix app and accept them; waiting replies follow",
    ),
    "certificate_invalid": Advice(
        "cannot connect: its homeserver's TLS certificate is not trusted", CERTIFICATE_HINT
    ),
    "homeserver_over_limit": Advice(
        "is blocked, because its homeserver has reached a usage limit",
        "tell the homeserver's administrator",
    ),
}
BY_ERRCODE: Final = {
    "M_USER_DEACTIVATED": "account_deactivated",
    "M_USER_LOCKED": "account_locked",
    "M_USER_SUSPENDED": "account_locked",
    "ORG_MATRIX_EXPIRED_ACCOUNT": "account_locked",
    "M_CONSENT_NOT_GIVEN": "terms_not_accepted",
    "M_RESOURCE_LIMIT_EXCEEDED": "homeserver_over_limit",
}
SHARED: Final = Advice(
    "was used in another client, and the agent ignores what its own account writes",
    "give the agent an account of its own, and write to it from yours",
)


def explain_problem(code: str, reason: str | None) -> Advice:
    """`reason` is what the homeserver said when it refused a login."""
    text, hint = ADVICE[code]
    return Advice(f'{text}: "{reason}"' if reason else text, hint)
