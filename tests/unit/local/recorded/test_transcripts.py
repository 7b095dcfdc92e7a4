"""What flags, saved files and earlier starts make of a deployment's configuration."""

import pytest

from tests import suites
from tests.unit.local.recorded.transcripts import FOLDER, read_cases, replay

CASES = {
    f"{path.stem}: {case.title}": case
    for path in sorted(FOLDER.glob("*.txt"))
    for case in read_cases(path)
}


@pytest.mark.parametrize("name", suites.sample_cases(CASES, every=8))
def test_commands_behave_as_recorded(name, tmp_path_factory, blockbuster):
    blockbuster.is_paused = True  # a start writes its files before its event loop has other work
    case = CASES[name]
    assert replay(case, tmp_path_factory.mktemp("home")) == case.text
