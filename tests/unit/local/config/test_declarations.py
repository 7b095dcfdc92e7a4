"""A setting's declaration is all that its flag needs."""

import tomllib

import pytest

from corral.core.errors import UsageError
from corral.core.flag import Flag
from corral.cowboy.config import AcpRunner, Project
from corral.local.config.declarations import AGENT_SETTINGS, PROJECT_SETTINGS, Setting
from corral.local.starting import flags
from tests.unit.local.config.test_sandbox import configure as configure  # noqa: PLC0414


@pytest.fixture(autouse=True)
def new_flags(monkeypatch):
    """Give flags to settings that have none."""
    for settings, model, key, flag in (
        (AGENT_SETTINGS, AcpRunner, "turn_timeout_s", Flag("--turn", "a limit", metavar="S")),
        (AGENT_SETTINGS, AcpRunner, "processes_max", Flag("--processes", "a limit")),
        (AGENT_SETTINGS, AcpRunner, "transcriber_variables", Flag("--variable", "repeatable")),
        (PROJECT_SETTINGS, Project, "description", Flag("--about", "text", metavar="NAME=TEXT")),
    ):
        monkeypatch.setitem(settings, key, Setting(key, flag, model.model_fields[key]))


def test_a_declared_flag_reaches_the_file_and_the_runner(configure):
    line = "--turn 90 --variable A --variable B --shared-project shop=. --about shop=Shoes"
    configuration = configure(f"{line} --acp -- cat")
    table = tomllib.loads(configuration.text)["agents"]["scout"]
    for settings in (table, configuration.description.agents["scout"].runner):
        assert settings["turn_timeout_s"] == 90
        assert settings["transcriber_variables"] == ["A", "B"]
        assert settings["projects"]["shop"]["description"] == "Shoes"


def test_a_flag_for_all_projects_may_be_declared_before_the_token(configure, monkeypatch):
    flag = Flag("--base", "a branch")
    setting = Setting("base_branch", flag, Project.model_fields["base_branch"])
    monkeypatch.setattr(flags, "PROJECT_SETTINGS", {"base_branch": setting} | PROJECT_SETTINGS)
    monkeypatch.setitem(PROJECT_SETTINGS, "base_branch", setting)
    line = "--base next --isolate --project shop=missing --project-token shop=TOKEN --acp -- cat"
    assert configure(line).tables["agents"]["scout"]["projects"]["shop"]["base_branch"] == "next"


def test_a_declared_flag_is_in_the_help(configure, capsys):
    with pytest.raises(SystemExit):
        configure("--help")
    assert "--about NAME=TEXT" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("--turn 90", "--turn needs an agent"),
        ("--turn 0 -- cat", "--turn takes 1 to 604800 seconds"),
        ("--processes 2 -- cat", "--processes needs --acp or --preset"),
        ("--about shop --acp -- cat", "--about takes NAME=TEXT"),
        ("--about shop=Shoes --acp -- cat", "--about: there is no project 'shop'"),
    ],
)
def test_an_error_names_the_declared_flag(configure, line, error):
    with pytest.raises(UsageError, match=error):
        configure(line)
