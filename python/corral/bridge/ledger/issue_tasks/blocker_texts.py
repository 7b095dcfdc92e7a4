"""The Markdown about an issue task's wait for its blockers. No I/O."""

from collections.abc import Sequence
from typing import Final

from corral.core.text import fit_code_span

_NAMES_MAX: Final = 5


def describe_blockers(blockers: Sequence[str], *, is_in_cycle: bool = False) -> str:
    """Return words such as "waits for issue 14". An empty name is that of an unreadable issue."""
    known = [name if name.isdecimal() else f"`{fit_code_span(name)}`" for name in blockers if name]
    names = known[:_NAMES_MAX]
    if len(known) > _NAMES_MAX:
        names.append(f"{len(known) - _NAMES_MAX} more")
    if known:
        names[0] = f"issue {names[0]}" if len(known) == 1 else f"issues {names[0]}"
    if not all(blockers):
        names.append("an issue that the token cannot read")
    listed = " and ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))
    return f"waits for {listed}, in a cycle of blockers" if is_in_cycle else f"waits for {listed}"
