"""`corral up` and `corral service` keep secrets private, and give them only to their owner."""

import json
import os
import stat
import sys

import pytest

from corral.core.errors import ConfigError, UsageError
from corral.local.accounts import cross_signing
from corral.local.servers import synapse
from corral.local.service import main as service
from corral.local.stack import unit_file
from corral.local.stack.bridge import BridgeStack, Options
from corral.local.stack.mode import Mode
from corral.local.starting import options as up_options
from corral.local.starting import take_over

SECRET = "correct-horse"
ACCOUNT = ("--account", "@bot:example.org", "--allow", "@me:example.org")
SYSTEMCTL = (
    "#!/bin/sh\nprintf 'ActiveState=activating\\nSubState=start\\nUnitFileState=enabled\\n'\n"
)


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """A deployment's folder, for a user whose `systemctl` does nothing."""
    (tmp_path / "systemctl").write_text(SYSTEMCTL)
    (tmp_path / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setenv("API_KEY", SECRET)
    monkeypatch.setenv("UNRELATED", "not-for-the-agent")
    monkeypatch.setattr(os, "sync", lambda: None)  # it would wait for every other test
    monkeypatch.chdir(tmp_path)
    return tmp_path / "up"


def parse(folder, *words):
    return up_options.parse(["--dir", str(folder), *words])


def install(folder, *words):
    assert service.main(["install", "--dir", str(folder), *words]) == 1  # installed, not yet ready


def find_modes(folder, text):
    """Return the mode of each file that contains the text, the unit included, by name."""
    files = [path for path in folder.parent.rglob("*") if path.is_file()]
    return {
        path.name: stat.S_IMODE(path.stat().st_mode) for path in files if text in path.read_text()
    }


def test_the_agent_inherits_only_the_basic_and_the_named_variables(folder):
    environment = parse(folder, "--env", "API_KEY", "--", "cat").own.environment()
    basic = {"HOME", "PATH", "USER", "LOGNAME", "SHELL", "LANG", "LC_ALL", "TZ", "TMPDIR"}
    assert environment.keys() - basic - {"__NIXOS_SET_ENVIRONMENT_DONE"} == {"API_KEY"}


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (("--env", f"API_KEY={SECRET}"), "takes a name"),
        (("--env", "COWBOY_REDIS_PASSWORD"), "reserved"),
        (ACCOUNT[:2], "needs --allow"),
    ],
)
def test_unsafe_options_are_refused(folder, monkeypatch, words, reason):
    monkeypatch.setenv("COWBOY_REDIS_PASSWORD", SECRET)
    with pytest.raises(UsageError, match=reason) as raised:
        parse(folder, *words, "--", "cat")
    assert SECRET not in str(raised.value)


@pytest.mark.parametrize(
    "value",
    [
        "a\n\n b \n",
        'x"\nPATH="/',
        "a\r\nb\r",
        "\\\n\\n\\",
        "$A `b` \\$ '#%h",
        "é\u2028\x0c\x1b",
        "",
    ],
)
def test_a_saved_variable_is_read_back_unchanged(folder, monkeypatch, value):
    monkeypatch.setenv("API_KEY", value)
    install(folder, "--env", "API_KEY", "--", "cat")
    monkeypatch.delenv("API_KEY")
    install(folder)
    saved = unit_file.read_variables(folder)
    assert (saved["API_KEY"], saved["PATH"]) == (value, os.environ["PATH"])


def test_edited_lines_among_the_saved_variables_are_read(tmp_path):
    (tmp_path / "service.env").write_bytes(
        b'\xef\xbb\xbfA="1"\r\n# "\nB="old"\nB=2\nC=\'3\n4\'\nD="5" # x'
    )
    assert unit_file.read_variables(tmp_path) == {"A": "1", "B": "2", "C": "3\n4", "D": "5"}


@pytest.mark.parametrize(("name", "value"), [("A", "\udcff"), ("A", "\uffff"), ("A-B", "")])
def test_a_variable_that_systemd_cannot_read_is_refused(folder, monkeypatch, capsys, name, value):
    monkeypatch.setenv(name, SECRET + value)
    assert service.main(["install", "--dir", str(folder), "--env", name, "--", "cat"]) == 64
    printed = capsys.readouterr().err
    assert f"the variable {name}" in printed
    assert SECRET not in printed
    assert not folder.exists()


def test_a_quoted_value_in_an_env_file_may_have_several_lines(folder):
    file = folder.with_name("keys")
    file.write_text("# A='\nA=\"1 \n\n# 2\" # key\nB=it's\nexport C='x\nB=y'\n")
    agent = parse(folder, "--env-file", "keys", "--", "cat").own
    assert [agent.environment()[name] for name in "ABC"] == ["1 \n\n# 2", "it's", "x\nB=y"]
    file.write_text('A="1\n2"\nB="open\nC="3"\n')
    with pytest.raises(ConfigError, match="line 3 is not"):
        agent.environment()


def test_a_url_with_a_password_is_refused(folder, capsys):
    with pytest.raises(SystemExit):
        parse(folder, "--model", "m", "--model-url", f"http://me:{SECRET}@127.0.0.1")
    assert "must not contain a user name or password" in capsys.readouterr().err


def test_a_users_program_is_never_started_twice(folder):
    source = {"runner": {"kind": "exec"}, "on_interrupt": "resume"}
    parse(folder, "--", "cat").own.configure({"sources": {"a2a": source}})
    assert source["on_interrupt"] == "notify"


def test_a_service_keeps_its_key_in_one_private_file_until_it_is_removed(folder):
    install(folder, "--env", "API_KEY", "--", "cat")
    assert find_modes(folder, SECRET) == {"service.env": 0o600}
    assert find_modes(folder, "not-for-the-agent") == {}
    assert stat.S_IMODE(folder.stat().st_mode) == 0o700
    assert "*" in (folder / ".gitignore").read_text().splitlines()
    assert service.main(["uninstall"]) == 0
    assert find_modes(folder, SECRET) == {}
    assert (folder / "corral.toml").exists()


def test_another_deployments_unit_and_the_users_own_are_left_alone(folder, tmp_path):
    install(folder, "--", "cat")
    for action in ("install", "uninstall"):
        assert service.main([action, "--dir", str(tmp_path / "other")]) == 64
    unit = tmp_path / "config/systemd/user/corral.service"
    unit.write_text("[Unit]\n")
    assert service.main(["install", "--dir", str(folder)]) == 64
    assert unit.read_text() == "[Unit]\n"


def test_a_service_keeps_its_passwords_out_of_the_journal(folder):
    folder.mkdir()
    assert SECRET not in Mode(is_service=True).choose_greeting(folder, "ready", SECRET)
    assert find_modes(folder, SECRET) == {"usage.txt": 0o600}


def test_a_typed_password_is_kept_in_one_private_file(folder, monkeypatch):
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("getpass.getpass", lambda _: SECRET)
    install(folder, *ACCOUNT, "--", "cat")
    assert find_modes(folder, SECRET) == {"password-@bot:example.org": 0o600}


@pytest.mark.parametrize("flag", ["--password-file", "--token-file"])
def test_another_account_gets_neither_the_old_secret_nor_the_old_server(folder, tmp_path, flag):
    (tmp_path / "old-secret").write_text(SECRET)
    install(
        folder, *ACCOUNT, flag, "old-secret", "--homeserver", "https://old-server.invalid", "--save"
    )
    same = str(parse(folder).configuration.tables)
    other = str(parse(folder, "--account", "@bot:example.net").configuration.tables)
    for old in ("old-secret", "old-server"):
        assert old in same
        assert old not in other


def test_an_account_cannot_take_over_a_folder_with_its_own_homeserver(folder):
    (folder / "synapse").mkdir(parents=True)
    (folder / "synapse/homeserver.json").write_text("{}")
    with pytest.raises(ConfigError, match="without a Matrix account"):
        parse(folder, *ACCOUNT)


def test_the_encryption_key_is_never_replaced(tmp_path, monkeypatch):
    monkeypatch.setenv(synapse.PYTHON_VARIABLE, sys.executable)  # Synapse is not started
    options = Options(tmp_path, settings={"encryption": True})
    file = BridgeStack(options).key_file
    key = file.read_text()
    assert BridgeStack(options).key_file.read_text() == key
    file.unlink()
    with pytest.raises(ConfigError, match=r"encryption key .* is missing"):
        BridgeStack(options)
    assert not file.exists()


@pytest.mark.parametrize(
    ("flags", "replaced"),
    [
        ("", []),
        ("--take-over", []),
        ("--replace-cross-signing", ["@a:example.org"]),
        ("--replace-cross-signing @b:example.org", ["@b:example.org"]),
    ],
)
def test_only_its_flag_replaces_an_accounts_keys_or_takes_it_over(folder, flags, replaced):
    config = '[bridge]\nallowed_senders = ["@me:example.org"]\n'
    for name in "ab":
        config += f"""[agents.{name}]
            command = ["cat"]
            account = "@{name}:example.org"
            account_password_file = "password"
        """
    folder.with_name("password").write_text(SECRET)
    folder.with_name("my.toml").write_text(config)
    install(folder, "--config=my.toml", *flags.split())
    assert json.loads((folder / cross_signing.PLAN_FILE).read_text())["replace"] == replaced
    assert (folder / take_over.REQUEST_FILE).exists() == (flags == "--take-over")
