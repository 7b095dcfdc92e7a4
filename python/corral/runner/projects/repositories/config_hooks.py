"""Turn off the hooks in git's settings, which `core.hooksPath` does not affect.

Git 2.54 has only a switch for each hook's name. Later versions have one for each event too, which
also covers a hook that the listing did not show, such as one in a submodule's settings.
"""

import re
from collections.abc import Awaitable, Callable, Sequence

from corral.runner.projects.repositories.git_settings import Setting

_EVENTS = ("reference-transaction", "post-checkout", "post-index-change", "pre-auto-gc")
_WITHOUT_HOOKS = re.compile(
    r"cat-file|config|diff-(files|index|tree)|for-each-ref|log|ls-(files|remote|tree)|merge-base"
    r"|rev-(list|parse)"
)
_HOOK_KEY = re.compile(r"hook\.(.*)\.event")
_VARYING_INCLUDE = re.compile(rb"(?:\A|\0)includeif\.(?!gitdir[:/])")


class KnownKeys:
    """The listing of a repository whose settings only Corral writes, and which gains no hook.

    An include that depends on the branch or the remotes could add one, so then nothing is kept.
    """

    def __init__(self) -> None:
        self._keys: bytes | None = None

    async def recall(self, read: Callable[[], Awaitable[bytes]]) -> bytes:
        if self._keys is not None:
            return self._keys
        keys = await read()
        if not _VARYING_INCLUDE.search(keys):
            self._keys = keys
        return keys


def build_listing(command: Sequence[str]) -> list[str]:
    """Return a command that lists the keys of this one's settings, if this one can run a hook."""
    if command[0] != "git":
        return []
    end = 1
    while command[end].startswith("-"):
        end += 2 if command[end] in ("-c", "-C") else 1
    if _WITHOUT_HOOKS.fullmatch(command[end]):
        return []
    return [*command[:end], "config", "--list", "--name-only", "-z"]


def disable(listing: str) -> list[Setting]:
    """Return the settings that turn off each listed hook."""
    names = [match[1] for key in listing.split("\0") if (match := _HOOK_KEY.fullmatch(key))]
    return [Setting(f"hook.{name}.enabled", "false") for name in dict.fromkeys([*_EVENTS, *names])]
