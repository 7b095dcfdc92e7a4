"""Flags patch `corral.toml`: what no flag names stays as the person wrote it."""

import io
import shlex
import shutil
import sys
import tomllib
from pathlib import Path

import pytest

from corral.core.errors import ConfigError, UsageError
from corral.cowboy import presets
from corral.local import terminal
from corral.local.config import toml_text
from corral.local.config.expanded_presets import read_preset
from corral.local.config.write import store
from corral.local.starting import doctor
from corral.local.starting import options as up_options
from corral.local.starting.reporting import print_finding

FILE = Path("state/corral.toml")
ACCOUNT = "--account @bot:corral.test --allow @me:corral.test"
WITH_ACCOUNTS = """\
[bridge]
allowed_senders = [
  '@me:corral.test',
  '@friend:corral.test',  # until May
]

[agents.mirror]
command = ['rev']
account = '@mirror:corral.test'

[agents.renamed]  # mine
preset  = 'claude'
command = ['~/bin/claude']
permissions = 'deny'
working_directory = '~/elsewhere'
env = ['OTHER', 'KEY']
env_files = ['~/keys']
account = '@bot:corral.test'
account_password_file = '~/password'

[agents.renamed.projects]
wiki = { path = '~', checkout = 'shared', description = 'Notes' }
shop.path = '~/shop'
"""
WITH_A2A = """\
[bridge]
[agents.mirror]
command = ['rev']
[agents.agent]
url = 'http://127.0.0.1:1'
token_file = 'token'
display_name = 'Far'
[webhooks.ci]
prompt = 'Why?'
agent = 'mirror'
"""


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    for name in ("HOME", "XDG_STATE_HOME", "XDG_CONFIG_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    monkeypatch.chdir(tmp_path)
    FILE.parent.mkdir()


def start(flags):
    given = up_options.parse(shlex.split(f"--dir state {flags}"), check_agents=False)
    store(given.configuration, print_finding, save=given.save)
    return given.configuration


def read_scout():
    table = tomllib.loads(FILE.read_text())["agents"]["scout"]
    table.pop("working_directory", None)
    return table


@pytest.mark.parametrize(
    ("text", "flags"),
    [
        (WITH_ACCOUNTS, f"{ACCOUNT} --preset claude --env KEY --project wiki=."),
        (WITH_ACCOUNTS, f"{ACCOUNT} --password-file password --env-file keys"),
        (WITH_A2A, "--a2a http://127.0.0.1:1 --webhook ci=Why?"),
        ("[agents.scout]\r\ncommand = ['../a']\r\nkind = 'acp'\r\n", "-- state/../a"),
    ],
    ids=["agent", "paths", "a2a", "crlf"],
)
def test_repeated_flags_leave_an_edited_file_as_it_is(text, flags):
    FILE.write_text(text)
    start(f"--save {flags}")
    assert FILE.read_bytes() == text.encode()


def test_a_list_flag_replaces_only_what_it_saved(capsys):
    start(f"--save {ACCOUNT} --allow @gone:corral.test -- cat")
    FILE.write_text(FILE.read_text().replace('.test"]', '.test", "@friend:corral.test"]'))
    allowed = start(f"--save {ACCOUNT}").description.bridge["allowed_senders"]
    assert allowed == ["@me:corral.test", "@friend:corral.test"]
    assert "allowed_senders keeps @friend:corral.test" in capsys.readouterr().err
    assert start(ACCOUNT).description.bridge["allowed_senders"] == ["@me:corral.test"]


def save_as_old_release(record=None):
    start(f"--save {ACCOUNT} --allow @ex:corral.test --allow @friend:corral.test -- cat")
    FILE.with_name("flag-lists.json").unlink()
    if record:
        FILE.with_name("flag-lists.json").write_text(record)


def read_allowed():
    allowed = tomllib.loads(FILE.read_text())["bridge"]["allowed_senders"]
    return [user.partition(":")[0] for user in allowed]


def install(line):
    argv = ["--dir", "state", *shlex.split(line)]
    given = up_options.parse(argv, check_agents=False, command_name="service install")
    store(given.configuration, print_finding, save=True)


def type_answers(monkeypatch, typed):
    monkeypatch.setattr(terminal, "has_terminal", lambda: True)
    monkeypatch.setattr(sys, "stdin", io.StringIO(typed))


@pytest.mark.parametrize(
    "record", [None, '{"bridge.allowed_senders": ["@me:corral.test"]}'], ids=["0.5", "0.6"]
)
def test_entries_of_an_earlier_release_stay_until_a_person_decides(monkeypatch, capsys, record):
    save_as_old_release(record)
    for _ in range(2):
        start(f"--save {ACCOUNT}")
        assert "warning: bridge.allowed_senders keeps @ex" in capsys.readouterr().err
    type_answers(monkeypatch, "what?\n")
    install(ACCOUNT)
    assert read_allowed() == ["@me", "@ex", "@friend"]

    type_answers(monkeypatch, "y\n\n")
    install(ACCOUNT)
    assert read_allowed() == ["@me", "@friend"]
    assert "also has @ex:corral.test" in capsys.readouterr().err
    install(ACCOUNT)
    assert "Remove it?" not in capsys.readouterr().err


def test_a_start_in_a_terminal_keeps_an_entry_without_asking(monkeypatch, capsys):
    save_as_old_release()
    type_answers(monkeypatch, "y\ny\n")
    start(f"--save {ACCOUNT}")
    assert read_allowed() == ["@me", "@ex", "@friend"]
    printed = capsys.readouterr().err
    assert "warning: bridge.allowed_senders keeps @ex" in printed
    assert "Remove it?" not in printed


def test_the_record_of_one_file_removes_nothing_from_another():
    start(f"--save {ACCOUNT} --allow @friend:corral.test -- cat")
    shutil.copy(FILE, "other.toml")
    for flags in ("--save --env PATH", f"--save {ACCOUNT}"):
        start(f"--config other.toml {flags}")
    assert "@friend" in Path("other.toml").read_text()


def test_a_new_program_starts_without_the_saved_ones_variables(capsys):
    start("--save --env UNSET_KEY --env PATH --env-file gone -- cat")
    agent = up_options.parse(["--dir", "state", "--", "rev"]).own
    assert (agent.env, agent.env_files) == (["PATH"], [])
    assert "warning: agents.scout.env: UNSET_KEY is not set" in capsys.readouterr().err
    store(
        up_options.parse(["--dir", "state", "--save", "--", "rev"]).configuration,
        print_finding,
        save=True,
    )
    assert read_scout()["env"] == ["UNSET_KEY", "PATH"]
    with pytest.raises(UsageError, match="UNSET_KEY"):
        up_options.parse(["--dir", "state", "--env", "UNSET_KEY", "--", "rev"])


def test_another_agents_unset_variable_does_not_stop_a_named_program(capsys):
    FILE.write_text("[agents.coder]\ncommand = ['cat']\nenv = ['UNSET_KEY']\n")
    up_options.parse(["--dir", "state", "--", "rev"])
    assert "warning: agent coder: --env UNSET_KEY" in capsys.readouterr().err
    with pytest.raises(UsageError, match="UNSET_KEY"):
        up_options.parse(["--dir", "state"])


def test_a_new_program_keeps_the_other_keys():
    start("--save --preset claude --permissions deny --env KEY -- cat")
    start("--save --preset codex")
    assert read_scout() == {"preset": "codex", "permissions": "deny", "env": ["KEY"]}


@pytest.mark.parametrize(
    ("old", "new", "key"),
    [
        ("--preset claude --permissions deny", "-- cat", "permissions"),
        ("--model-url http://127.0.0.1:1 --model m --system Hi", "--preset claude", "system"),
        ("--a2a http://127.0.0.1:1 --a2a-token-file t", "--a2a http://127.0.0.1:2", "token_file"),
    ],
)
def test_a_key_that_the_new_program_cannot_have_is_named_and_kept(capsys, old, new, key):
    start(f"--save {old}")
    text = FILE.read_text()
    with pytest.raises(ConfigError, match=f"{key} cannot"):
        start(f"--save {new}")
    assert f"{key} =" not in start(new).text
    assert f"{key} cannot" in capsys.readouterr().err
    assert FILE.read_text() == text


@pytest.mark.parametrize("save", ["", "--save"])
def test_a_changed_preset_follows_later_defaults(monkeypatch, save):
    start(f"{save} --preset claude --shared-memory")
    claude = presets.load()["claude"]
    runner = claude.runner.model_copy(update={"turn_timeout_s": 77})
    later = {"claude": claude.model_copy(update={"runner": runner})}
    monkeypatch.setattr(presets, "load", lambda: later)
    assert start("").description.agents["scout"].turn_timeout_s == 77
    assert read_scout() == {"preset": "claude", "shared_memory": True}


def test_a_mode_and_auto_continue_are_saved_for_an_acp_agent_only():
    for flags in ("--mode auto -- cat", "--auto-continue -- cat", "--preset claude --mode ''"):
        with pytest.raises(UsageError, match="--mode"):
            start(flags)
    start("--save --preset claude --mode auto --auto-continue")
    assert read_scout() == {"preset": "claude", "mode": "auto", "auto_continue": True}
    runner = start("").description.agents["scout"].runner
    assert (runner["mode"], runner["auto_continue"]) == ("auto", True)


@pytest.mark.parametrize("name", presets.load())
def test_an_expanded_preset_is_reported_until_a_preset_is_saved(name):
    table = read_preset(name) | {"shared_memory": True}
    del table["turn_timeout_s"]  # as release 0.4 saved it
    own = {"kind": "acp", "command": table["command"], "environment": {"NO_BROWSER": "1"}}
    FILE.write_text(toml_text.format_tables({"agents": {"scout": table, "own": own}}, ["agents"]))
    (found,) = doctor.check_presets(FILE.parent)
    assert f'preset = "{name}"' in found.hint
    start("--save --preset codex")
    assert read_scout() == {"preset": "codex", "shared_memory": True}
    assert not doctor.check_presets(FILE.parent)


def test_add_keeps_every_entry_and_lasts_only_if_saved():
    FILE.write_text(WITH_ACCOUNTS)
    flags = "--add --account @bot:corral.test --allow @kim:corral.test --env-file keys"
    assert len(start(flags).description.bridge["allowed_senders"]) == 3
    assert FILE.read_text() == WITH_ACCOUNTS
    start(f"--save {flags}")
    assert read_allowed() == ["@me", "@friend", "@kim"]
    assert "env_files = ['~/keys']" in FILE.read_text()
    assert "# until May" in FILE.read_text()


def test_add_does_not_lock_out_the_people_on_an_agents_own_list():
    table = "command = ['cat']\naccount = '@bot:a.test'\nallowed_senders = ['@me:a.test']"
    FILE.write_text(f"[agents.scout]\n{table}")
    with pytest.raises(UsageError, match="its own list"):
        start("--save --add --allow @kim:a.test")
