"""After a rollback, release 0.11's code reads the records that this release has written."""

import json
import os
import subprocess
import sys

from corral.runner.storage.directories import Channel
from tests.contract.compat.releases import NEWEST, install_release
from tests.unit.runner.test_stored_records import RECORDED, REWRITERS, rewrite_conversation

READER = """
import json, sys
from dataclasses import asdict
from pathlib import Path
from corral.runner.follow.labels.rules import LabelRecord
from corral.runner.follow.records import parse_record
from corral.runner.forge import conversations, named_json
from corral.runner.handoff import switches
from corral.runner.storage.directories import Channel

written = json.load(sys.stdin)
channel = Channel(Path(sys.argv[1]), "chat")
route = conversations.build_route({}, "scout", channel, "corral/1")
read = {
    "pull": parse_record(written["pull"]).to_json(),
    "label": named_json.encode(named_json.decode(LabelRecord, written["label"])),
    "conversation": {name: channel.read_record(name) for name in sys.argv[2:]},
    "earlier": [asdict(bookmark) for bookmark in switches.list_earlier(channel)],
    "limits": [route["follow_up"]["number"], route["issue"], conversations.read_home(channel)],
}
json.dump(read, sys.stdout)
"""


def test_release_0_11_reads_the_runners_records(tmp_path):
    install_release(NEWEST, tmp_path)
    rewrite_conversation(Channel(tmp_path, "chat"))
    written = {kind: rewrite(RECORDED[kind]["stored"]) for kind, rewrite in REWRITERS.items()}
    output = subprocess.check_output(
        [sys.executable, "-P", "-c", READER, tmp_path, *RECORDED["conversation"]],
        input=json.dumps(written).encode(),
        env=os.environ | {"PYTHONPATH": str(tmp_path / "python")},
    )
    assert json.loads(output) == {
        "pull": RECORDED["pull"]["stored"],
        "label": RECORDED["label"]["stored"],
        "conversation": RECORDED["conversation"],
        "earlier": RECORDED["conversation"]["handoff"]["earlier"],
        "limits": [7, 3, "person-1a"],
    }
