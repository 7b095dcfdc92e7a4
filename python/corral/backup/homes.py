"""Back up and restore the agents' homes on a NixOS host, with the isolated homes inside them.

Their files are read and written with the agent's own user id.
"""

import contextlib
import grp
import pwd
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import BinaryIO, Final

from pydantic import BaseModel

from corral.backup import archive, disk
from corral.backup.caches import find_caches
from corral.backup.manifest import Missing, Owner
from corral.core.errors import StorageError
from corral.runner.planning.host_facts import HostFacts
from corral.runner.protocol.names import (
    CHECK_CLONE_PREFIX,
    CHECK_HOME,
    CHECK_REPOSITORIES,
    CLONES_FOLDER,
    PEOPLE_SUFFIX,
)
from corral.runner.sandbox import temporary

PART: Final = "homes"


class Home(BaseModel):
    """An agent's state directory, as /etc/corral/homes.json lists it."""

    agent: str
    user: str
    folder: Path

    @property
    def file_name(self) -> str:
        return f"{self.agent}.tar"

    def list_state(self) -> list[str]:
        return [name for name in disk.list_names(self.folder) if name != "lost+found"]

    def back_up(self, missing: list[Missing], target: BinaryIO) -> None:
        """Write the archive while the agent runs, and add to `missing` what cannot be read."""
        with disk.switch_user(self.user, f"the home of {self.agent}"):
            unread = archive.pack(self.folder, target, self._list_excluded().__contains__, {})
        missing += [Missing(path=str(self.folder / one.path), reason=one.reason) for one in unread]

    def restore(self, source: Path, tell: Callable[[str], None]) -> None:
        """Replace the folder's content while the runner is stopped."""
        if names := self.list_state():
            aside = self._set_aside(names)
            tell(f"the previous home is in {aside}; delete it when you no longer need it")
        group = grp.getgrgid(pwd.getpwnam(self.user).pw_gid).gr_name
        disk.make_folder(self.folder.resolve(), Owner(user=self.user, group=group, mode="0700"))
        with source.open("rb") as file, disk.switch_user(self.user, f"the home of {self.agent}"):
            archive.unpack_file(file, self.folder)
        tell(f"{PART}: {self.folder}")

    def _set_aside(self, names: list[str]) -> Path:
        """Move entries to where only root can read them. Clones may hold newer, unpushed work."""
        try:
            aside = Path(tempfile.mkdtemp(prefix=f"{self.agent}.replaced-", dir=self.folder.parent))
            for name in names:
                shutil.move(self.folder / name, aside / name)
        except OSError as error:
            raise StorageError(f"{self.folder} cannot be emptied: {error}") from error
        return aside

    def _list_excluded(self) -> set[Path]:
        owners = HostFacts(state=self.folder).locate_home(self.agent)
        people = owners.with_suffix(PEOPLE_SUFFIX)
        homes = [self.folder, owners]
        with contextlib.suppress(StorageError):  # `pack` reports an unreadable folder
            homes += [people / name / "home" for name in disk.list_names(people)]
        transient = [owners.with_suffix(temporary.SUFFIX), self.folder / "lost+found"]
        transient += owners.parent.glob(f"{temporary.REHEARSAL_PREFIX}*")
        transient.append(self.folder / "channels" / CHECK_REPOSITORIES)
        transient += people.glob(f"*/{CHECK_HOME}")
        transient += self.folder.glob(f"channels/{CLONES_FOLDER}/{CHECK_CLONE_PREFIX}*")
        return {*find_caches(homes), *transient}
