"""The help shows a new user where to start."""

import re
import shlex

import pytest
from click.testing import CliRunner

from corral.local.starting import options as up_options
from corral.main import cli


def test_help_lists_every_command_and_starts_with_up():
    printed = CliRunner().invoke(cli, ["--help"]).output
    listed = re.findall(r"^  ([a-z][a-z-]+)  +[A-Z]", printed, re.MULTILINE)
    assert sorted(listed) == sorted(cli.commands)
    assert listed[0] == "up"
    assert printed.index("corral up --bridge") < printed.index("COWBOY_CONFIG_DIR")
    assert "..." not in printed.partition("\n")[2]


def test_examples_of_up_are_valid_commands(tmp_path, capsys):
    with pytest.raises(SystemExit):
        up_options.parse(["--help"])
    printed = capsys.readouterr().out.replace("\\\n", "")
    examples = re.findall(r"^    \S*corral up (.*)", printed, re.MULTILINE)
    assert len(examples) == 3
    for example in examples:
        words = ["--dir", str(tmp_path), *shlex.split(example)]
        assert up_options.parse(words, check_agents=False).own
