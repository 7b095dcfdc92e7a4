"""The runner's records keep the form that release 0.11 gave them.

`records-0.11.json` has what that release wrote, and what it read after each of the `edits`.
"""

import copy
import json
from pathlib import Path

import pytest

from corral.core import codec
from corral.runner.acp.session import unfinished_tasks
from corral.runner.acp.work import interruptions
from corral.runner.follow import tracker
from corral.runner.follow.labels.rules import LabelRecord
from corral.runner.follow.records import parse_record
from corral.runner.handoff import switches
from corral.runner.projects.lineage import Holding
from corral.runner.projects.merges import watch
from corral.runner.storage import records, uploads
from corral.runner.storage.directories import Channel
from corral.runner.storage.records import Record

RECORDED = json.loads(Path(__file__).with_name("records-0.11.json").read_text())
REWRITERS = {
    "pull": lambda stored: parse_record(stored).to_json(),
    "label": lambda stored: codec.to_json(codec.convert(stored, LabelRecord)),
}
DECLARED = [
    *vars(records).values(),
    *(uploads.RECORD, interruptions._RECORD, unfinished_tasks._PROGRESS, tracker._PROGRESS),
    *(switches.CHAT, switches.OFFER, switches.SOLE_USER, switches._SWITCHES),
    Record(records.name_holding("shop"), Holding),
    Record(records.name_merge("shop"), watch._State),
]
TYPED = {record: record for record in DECLARED if isinstance(record, Record)}


def rewrite_conversation(channel):
    """Read each recorded record as its type, and write it again."""
    for name, stored in RECORDED["conversation"].items():
        channel.locate_record(name).write_text(json.dumps(stored))
        channel.write_record(TYPED[name], channel.find_record(TYPED[name]), flush=False)


def drop_new_keys(written, stored):
    """Return what release 0.11 reads of a record, which ignores unknown keys at any depth."""
    if not (isinstance(written, dict) and isinstance(stored, dict)):
        return written
    return {key: drop_new_keys(written[key], stored[key]) for key in written.keys() & stored.keys()}


def find_parent(stored, path):
    for key in path.split("/")[:-1]:
        stored = stored[int(key) if isinstance(stored, list) else key]
    return stored


def test_a_conversations_records_are_written_back_unchanged(tmp_path):
    channel = Channel(tmp_path, "chat")
    rewrite_conversation(channel)
    for name, stored in RECORDED["conversation"].items():
        assert channel.locate_record(name).read_text() == json.dumps(stored)


@pytest.mark.parametrize("kind", REWRITERS)
def test_the_followers_records_are_written_back_unchanged(kind):
    stored = RECORDED[kind]["stored"]
    assert drop_new_keys(json.loads(json.dumps(REWRITERS[kind](stored))), stored) == stored


@pytest.mark.parametrize("kind", REWRITERS)
def test_an_edited_record_is_read_as_release_0_11_read_it(kind):
    for edit in RECORDED[kind]["edits"]:
        stored = copy.deepcopy(RECORDED[kind]["stored"])
        key = edit["path"].split("/")[-1]
        find_parent(stored, edit["path"]).pop(key, None)
        if "value" in edit:
            find_parent(stored, edit["path"])[key] = edit["value"]
        try:
            read = find_parent(json.loads(json.dumps(REWRITERS[kind](stored))), edit["path"])
            result = {"value": read[key]} if key in read else "ignored"
        except codec.CodecError:
            result = "unreadable"
        assert result == edit["read"], edit


@pytest.mark.parametrize("text", ["", '{"notes": ["a', "[]", "{}", '{"notes": 3}'])
def test_a_damaged_record_that_limits_nothing_is_empty(tmp_path, text):
    channel = Channel(tmp_path, "chat")
    channel.locate_record(records.WORK_NOTES).write_text(text)
    assert channel.read_record(records.WORK_NOTES) == []


def test_an_unknown_key_is_no_damage(tmp_path):
    channel = Channel(tmp_path, "chat")
    limits = (records.HOME, records.ISSUE, records.FOLLOW_UP, records.WORK)
    for record in limits:
        stored = RECORDED["conversation"][record] | {"novel": None}
        channel.locate_record(record).write_text(json.dumps(stored))
    channel.check_records(*limits)
    assert channel.read_record(records.HOME) == "person-1a"


def test_a_damaged_bookmark_costs_no_other(tmp_path):
    channel = Channel(tmp_path, "chat")
    earlier = [{"session_id": 3}, *RECORDED["conversation"]["handoff"]["earlier"]]
    channel.locate_record(records.HANDOFF).write_text(json.dumps({"earlier": earlier}))
    assert [bookmark.session_id for bookmark in switches.list_earlier(channel)] == ["s"]
