"""Remember who has made a chat's mode stricter. Only they, or a room admin, may undo that."""

from collections.abc import Callable

from corral.runner.storage import records
from corral.runner.storage.directories import Channel


class ModeLocks:
    """The locks as one sender sees them. They outlast a session. Methods raise `OSError`."""

    def __init__(
        self,
        place: Channel,
        is_as_strict: Callable[[str, str], bool],
        sender: str = "",
        *,
        admin: bool = False,
    ) -> None:
        self._place = place
        self._is_as_strict = is_as_strict
        self._sender = sender
        self._admin = admin

    def find_required_mode(self) -> tuple[str, str]:
        """Return who set the strictest lock, and its mode. Both are empty without a lock."""
        locks = list(self._place.read_record(records.LOCKS).items())
        return locks[-1] if locks else ("", "")

    def find_objector(self, mode: str | None) -> str | None:
        """Return whose lock keeps the sender from this mode. None stands for any other mode."""
        for owner in self._list_broken(mode):
            if not self._may_lift(owner):
                return owner
        return None

    def record_choice(self, mode: str, previous: str, base: str) -> bool:
        """Lock the sender's choice if it may be stricter than the last mode. Return True if so."""
        self.lift(mode)
        is_return = mode == base and not self._is_as_strict(mode, previous)
        if self._is_as_strict(previous, mode) or is_return:
            return False
        locks = self._place.read_record(records.LOCKS)
        locks.pop(self._sender, None)  # so that the new lock, the strictest, comes last
        self._place.write_record(records.LOCKS, locks | {self._sender: mode}, flush=True)
        return True

    def lift(self, mode: str | None = None) -> None:
        """Remove the locks that the sender may lift, and that this mode, or any, would break."""
        self._remove([owner for owner in self._list_broken(mode) if self._may_lift(owner)])

    def drop(self, mode: str) -> None:
        """Remove the locks on a mode that no longer exists."""
        locks = self._place.read_record(records.LOCKS)
        self._remove([owner for owner, locked in locks.items() if locked == mode])

    def _list_broken(self, mode: str | None) -> list[str]:
        """Return the owners of the locks that this mode would break."""
        locks = self._place.read_record(records.LOCKS)
        if not mode:
            return list(locks)
        return [owner for owner, locked in locks.items() if not self._is_as_strict(mode, locked)]

    def _may_lift(self, owner: str) -> bool:
        return self._admin or owner == self._sender

    def _remove(self, owners: list[str]) -> None:
        if owners:
            locks = self._place.read_record(records.LOCKS)
            kept = {owner: mode for owner, mode in locks.items() if owner not in owners}
            self._place.write_record(records.LOCKS, kept, flush=True)
