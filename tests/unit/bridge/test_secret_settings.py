"""The bridge refuses to start with an empty secret or a database option that it cannot honour."""

import pytest

from corral.bridge.settings import BridgeSettings
from corral.core.errors import ConfigError
from corral.core.settings import load

URL = "postgresql://bridge:made-up-password@db/bridge"
SECRETS = {"as_token": "made-up-a", "hs_token": "made-up-b", "database": URL}


def load_settings(**secrets):
    agents = {"scout": {"url": "http://127.0.0.1:9/"}}
    where = {"server_name": "example.org", "homeserver_url": "http://127.0.0.1:9"}
    return load(BridgeSettings, agents=agents, **where, **(SECRETS | secrets))


@pytest.mark.parametrize("name", SECRETS)
def test_an_empty_secret_file_is_refused(name, tmp_path, monkeypatch):
    assert load_settings()
    (tmp_path / "secret").write_text("\n")
    monkeypatch.setenv(f"BRIDGE_{name.upper()}_FILE", str(tmp_path / "secret"))
    with pytest.raises(ConfigError, match=f"{name}: .*is empty"):
        load_settings(**{name: None})


@pytest.mark.parametrize(
    "option",
    [
        "connect_timeout=soon",
        "channel_binding=require",
        "hostaddr=127.0.0.1",
        "sslmode=on",
        "sslrootcert=system&sslmode=require",
    ],
)
def test_an_unusable_database_option_is_refused_by_name(option):
    with pytest.raises(ConfigError, match=f"database: .*{option.partition('=')[0]}") as caught:
        load_settings(database=f"{URL}?{option}")
    assert "made-up-password" not in str(caught.value)
