"""Remember a pull request's title and description as Corral wrote them, to notice a person's edit.

Only hashes are kept, in the journal that the home directory shares.
"""

import contextlib
import re
from typing import Final

from corral.core.ids import hex_id
from corral.runner.forge.facts import Pull
from corral.runner.forge.records import home_branches
from corral.runner.forge.records.journal import Entry, Step
from corral.runner.forge.routes import ForgeRoute, find_stem

_DRAFT_MARK: Final = re.compile(r"\A(WIP|Draft): ")  # ending a draft is no edit


def record_texts(route: ForgeRoute, pull: Pull, *, has_body: bool) -> None:
    """Record the title, and with `has_body` the description, as the forge has stored them."""
    entries = [_build_entry(Step.TITLED, pull)]
    if has_body:
        entries.append(_build_entry(Step.DESCRIBED, pull))
    with contextlib.suppress(OSError):  # they then count as a person's
        home_branches.append_entries(route["home"], find_stem(pull.branch), entries)


def is_unedited(route: ForgeRoute, pull: Pull) -> bool:
    """Whether both texts are known to be those that Corral has written last."""
    history = home_branches.read_history(route, find_stem(pull.branch))
    latest = {entry.step: entry for entry in history if entry.branch == pull.branch}
    steps = (Step.TITLED, Step.DESCRIBED)
    return all(latest.get(step) == _build_entry(step, pull) for step in steps)


def _build_entry(step: Step, pull: Pull) -> Entry:
    text = _DRAFT_MARK.sub("", pull.title) if step is Step.TITLED else pull.body
    digest = hex_id("cowboy/pull-text/1", ascii(text.replace("\r", "").strip()))
    return Entry(step, pull.branch, commit=digest)
