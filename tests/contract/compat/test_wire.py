"""The runner's frames and the values of `core.wire` mean the same here and in release 0.11."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.contract.compat import wire_formats
from tests.contract.compat.releases import extract_release

pytestmark = pytest.mark.suite("quick")

RECORDED = Path(__file__).with_name("wire-0.11.jsonl")
SAMPLES = [json.loads(line) for line in RECORDED.read_text().splitlines()]


def test_recorded_samples_and_their_variants_decode_as_in_0_11():
    assert SAMPLES
    for sample in SAMPLES:
        assert wire_formats.read(sample["kind"], sample["text"]) == sample["value"]
        assert wire_formats.read_variants(sample["kind"], sample["text"]) == sample["variants"]


def test_the_code_of_0_11_reads_what_this_release_writes(tmp_path):
    extract_release("0.11", tmp_path, "python/corral")

    output = subprocess.check_output(
        [sys.executable, "-P", wire_formats.__file__, "read"],
        input=json.dumps(wire_formats.write_samples()).encode(),
        env={"PYTHONPATH": str(tmp_path / "python")},
    )

    assert json.loads(output) == [sample["value"] for sample in SAMPLES]
