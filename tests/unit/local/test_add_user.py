"""`corral add-user` explains what it cannot do. The tutorial's test runs it on Synapse."""

import pytest

from corral.local import add_user


@pytest.fixture
def deployment(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (tmp_path / "corral.toml").touch()
    return tmp_path


@pytest.mark.parametrize("name", ["Kim", "@kim:corral.test", "../kim", "kim\n", "k" * 65, ""])
def test_an_invalid_name_is_refused(deployment, capsys, name):
    assert add_user.main([name, f"--dir={deployment}"]) == 64
    assert "such as kim" in capsys.readouterr().err


def test_a_deployment_without_a_server_refers_to_allow(deployment, capsys):
    assert add_user.main(["kim", f"--dir={deployment}"]) == 64
    assert "--add --allow" in capsys.readouterr().err


def test_a_stopped_deployment_says_how_to_start_it(deployment, capsys):
    (deployment / "synapse").mkdir()
    (deployment / "synapse/shared.secret").touch()
    assert add_user.main(["kim", f"--dir={deployment}"]) == 69
    assert "start it with" in capsys.readouterr().err
