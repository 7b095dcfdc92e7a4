"""Decide what a change of an issue's label causes. No I/O.

| The label is | Event |
| --- | --- |
| added by a writer, to a writer's issue | `added` |
| added by a writer, to another issue | a notice |
| added by anybody else, or by a bot | none |
| older than the first poll | one notice for all |
| removed, replaced or renamed, after `added` | `removed` |
| renamed back | the same `added`, for which the bridge only restores a withdrawn task |

Times are the forge's, so the runner's clock does not matter. They sort as text.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from corral.core.text import join_first
from corral.core.wire.issues import NUMBERS_MAX, LabelKind
from corral.runner.follow.poll_messages import PollRequest
from corral.runner.forge.setup.writer_access import REMEDY
from corral.runner.protocol.forge_route import ForgeRoute

_LISTED_MAX: Final = 200


@dataclass(frozen=True, slots=True)
class Mark:
    """The label on one issue, as the last poll has read it."""

    updated: str = ""  # of the issue; empty if the next poll must read it again
    labelling: str = ""  # the id of the label's latest addition
    is_handed_over: bool = False  # that has caused `added`


@dataclass(frozen=True, slots=True)
class LabelRecord:
    """What is known about one project's label. It is stored, so a new field needs a default."""

    label: str
    repository: str
    since: str = ""  # the time of the first poll
    old: Sequence[int] = ()  # the open issues that had the label then
    is_announced: bool = False  # the notice about them is sent
    marks: Mapping[str, Mark] = field(default_factory=dict)  # by the issue's number


@dataclass(frozen=True, slots=True)
class Reading:
    """What a poll has read about one issue. Only a new labelling has more than its id."""

    number: int
    updated: str = ""
    is_labelled: bool = True
    is_open: bool = True
    labelling: str = ""
    time: str = ""
    is_by_writer: bool | None = False  # the labelling; None if the forge does not say
    is_writers_issue: bool | None = False  # likewise
    title: str = ""


@dataclass(frozen=True, slots=True)
class Findings:
    """What one poll has read."""

    time: str = ""  # empty if it has not got the list
    listed: Sequence[int] = ()  # the open issues with the label
    readings: Sequence[Reading] = ()


class LabelRequest(NamedTuple):
    """The instructions for one poll of labelled issues. `poll` has no targets."""

    poll: PollRequest
    record: LabelRecord

    @property
    def route(self) -> ForgeRoute:
        return self.poll.route


class Event(NamedTuple):
    """News for the bridge. `key` and `kind` identify it within the repository."""

    kind: LabelKind
    key: str
    number: int = 0
    text: str = ""
    time: str = ""  # of the labelling that hands an issue over
    may_recur: bool = False  # a renamed label goes and returns without a new labelling
    title: str = ""


def is_old(record: LabelRecord, number: int, time: str) -> bool:
    """Whether a labelling came before the first poll. Within that second, the poll's list tells."""
    return time < record.since or (time == record.since and number in record.old)


def apply_reading(
    record: LabelRecord, reading: Reading, project: str
) -> tuple[LabelRecord, list[Event]]:
    """Return the record with what was read about an issue, and the events that this causes.

    A closed issue is forgotten. If it is reopened, its event is only a repeat.
    """
    number = reading.number
    marks = dict(record.marks)
    known = marks.pop(str(number), Mark())
    mark = replace(known, updated=reading.updated)
    is_relabelled = reading.labelling not in ("", known.labelling)
    events = []
    if known.is_handed_over and (is_relabelled or not reading.is_labelled):
        events.append(
            Event(LabelKind.REMOVED, known.labelling, number, may_recur=not is_relabelled)
        )
    if is_relabelled:
        event = _judge_labelling(record, reading, project)
        is_handed_over = event is not None and event.kind is LabelKind.ADDED
        mark = Mark(reading.updated, reading.labelling, is_handed_over)
        if event:
            events.append(event)
    if reading.is_labelled and reading.is_open:
        marks[str(number)] = mark
    return replace(record, marks=marks), events


def _judge_labelling(record: LabelRecord, reading: Reading, project: str) -> Event | None:
    number = reading.number
    if reading.is_by_writer is False or is_old(record, number, reading.time):
        return None
    if reading.is_by_writer and reading.is_writers_issue:
        added = Event(LabelKind.ADDED, reading.labelling, number, time=reading.time, may_recur=True)
        return added._replace(title=reading.title)
    why = "its author is not known to be a writer, and could change the text afterwards"
    if reading.is_by_writer is None:
        why = "the forge does not say whether the person who added it may write"
    text = (
        f"Issue {number}: it has got the label `{record.label}`. I did not start, because {why}. "
        f"Read it, and to hand it over, send `!issue {number}` in the project {project}."
    )
    if None in (reading.is_by_writer, reading.is_writers_issue):
        text += f" To let Corral know who may write, {REMEDY}."
    return Event(LabelKind.NOTICE, reading.labelling, number, text)


def announce_old(record: LabelRecord, project: str) -> Event:
    """Return the notice that lists the issues that had the label before the first poll."""
    numbers = join_first([str(number) for number in record.old[:_LISTED_MAX]], len(record.old))
    command = " ".join(["!issue", *map(str, record.old[:NUMBERS_MAX])])
    text = (
        f"These issues had the label `{record.label}` before I watched for it, so I started none "
        f"of them: {numbers}. To hand them over, add the label anew, or send `{command}` in the "
        f"project {project}."
    )
    return Event(LabelKind.NOTICE, f"{record.label} {record.since}", text=text)
