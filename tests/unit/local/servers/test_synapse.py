"""Nobody can sign up at the local Synapse unless its owner says so, whatever wrote its files."""

import json
import sys
from pathlib import Path

import pytest

from corral.local.servers import config_files
from corral.local.servers.synapse import Options, Synapse

CLOSED = "registration is now closed"


def write_files(folder, **overrides):
    """Return the settings in force. Synapse lets each `-c` file override the one before it."""
    server = Synapse(folder, Options(port=8008, overrides=overrides), Path(sys.executable))
    server.write()
    argv = server.argv()
    settings = {}
    for file in argv[argv.index("-c") + 1 :: 2]:
        settings |= json.loads(Path(file).read_text())
    return settings


def test_only_the_setting_opens_registration(tmp_path, capsys):
    settings = write_files(tmp_path)
    assert settings["enable_registration"] is False
    assert not settings.get("allow_guest_access")
    assert not capsys.readouterr().err
    assert write_files(tmp_path, enable_registration=True)["enable_registration"] is True
    assert write_files(tmp_path)["enable_registration"] is False


@pytest.mark.parametrize("edits", [{}, {"max_upload_size": "7M"}])
def test_an_earlier_releases_registration_is_closed_and_reported_once(tmp_path, capsys, edits):
    file = tmp_path / "homeserver.json"
    earlier = write_files(tmp_path) | {"enable_registration": True}
    (tmp_path / "overrides.json").unlink()
    config_files.write(file, earlier)
    if edits:
        file.write_text(json.dumps(earlier | edits))
    for _ in range(2):
        assert write_files(tmp_path) == earlier | edits | {"enable_registration": False}
    printed = capsys.readouterr().err
    assert printed.count(CLOSED) == 1
    assert "NOT applied" not in printed


def test_each_server_has_its_own_secrets_which_no_other_user_can_read(tmp_path):
    first, second = (write_files(tmp_path / name) for name in ("first", "second"))
    for key in ("registration_shared_secret", "macaroon_secret_key", "form_secret"):
        assert first[key] != second[key]
    assert not [path for path in tmp_path.rglob("*") if path.stat().st_mode & 0o077]
