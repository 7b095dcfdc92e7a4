"""The result of Corral's own check for each followed pull request, as its status needs it.

A project has a folder of these only while it has a check and is followed. The runner writes one
file for each pull request. Proxies and child processes read them, and no sandbox sees them.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from corral.core import codec
from corral.runner.forge.facts import Check, CheckState, Pull
from corral.runner.forge.records import journal
from corral.runner.forge.records.journal import Step
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.storage.directories import write_durably

NAME: Final = "Corral's check"
ORIGIN: Final = "corral"
_WORDS: Final = {CheckState.CANCELLED: "not run"}


@dataclass(frozen=True, slots=True, kw_only=True)
class PullCheck:
    """The check of a pull request's latest commit. A new field needs a default."""

    commit: str = ""
    home: str = ""
    state: CheckState = CheckState.RUNNING  # `CANCELLED` stands for "not run"
    remark: str = ""  # see `Check`
    reason: str = ""  # likewise
    output: str = ""
    fails_on_base: bool = False
    inputs: str = ""  # see `checks.checker.Settings`
    limits: str = ""


def locate_checks(channels: Path, scope: str) -> Path:
    """Return the folder with all that a source stores of checks. `scope` is `AGENT.SOURCE`."""
    return (channels / f"checks-{scope}").absolute()


def locate_folder(checks: Path, project: str) -> Path:
    return checks / "pulls" / project


def list_folders(checks: Path) -> list[Path]:
    return list(checks.glob("pulls/*"))


def locate_file(folder: str | Path, number: int) -> Path:
    return Path(folder, f"{number}.json")


def read_file(folder: str | Path, number: int) -> PullCheck | None:
    """Return None if the pull request has no file. An unreadable one has no result."""
    try:
        content = locate_file(folder, number).read_bytes()
    except FileNotFoundError:
        return None
    except OSError:
        return PullCheck()
    return codec.convert_or_none(codec.parse(content), PullCheck) or PullCheck()


def write_file(folder: Path, number: int, check: PullCheck) -> None:
    """Raises `OSError`."""
    write_durably(locate_file(folder, number), codec.encode(check).encode())


def read_check(route: ForgeRoute, pull: Pull | None, commit: str) -> Check | None:
    """Return Corral's check of this commit of a pull request, or None if it gets none.

    It is running until it has a result. Another home's conversation does not get its output.
    """
    folder = route.get("checks")
    if pull is None or pull.state != "open" or not (folder and Path(folder).is_dir()):
        return None
    stored = read_file(folder, pull.number)
    if stored is None and not _is_followed(route, pull):
        return None
    if stored is None or stored.commit != commit:
        stored = PullCheck()
    is_own_home = "home" in route and Path(route["home"]).name == stored.home
    return Check(
        name=NAME,
        state=stored.state,
        status=_WORDS.get(stored.state, stored.state),
        detail=stored.output if is_own_home else "",
        reason=stored.reason,
        origin=ORIGIN,
        is_corrals=True,
        remark=stored.remark,
        fails_on_base=stored.fails_on_base,
    )


def _is_followed(route: ForgeRoute, pull: Pull) -> bool:
    """Whether a pull request without a file is about to get one."""
    if not route["journal"]:  # a poll, which reads only followed ones
        return True
    entries, _ = journal.read_entries(route["journal"])
    return any(one.step is Step.OPENED and one.url.endswith(f"/{pull.number}") for one in entries)
