"""Agents on ordinary Matrix accounts."""

import json

from corral.bridge.settings import BridgeSettings
from tests.nix import hosts, refused_bridge
from tests.nix.test_bridge import rendered, settings

SCOUT = """agents.scout.account = "@bot:example.net";
  agents.scout.accountPasswordFile = "/run/secrets/bot";"""
SENDERS = 'settings.allowed_senders = [ "@me:example.org" ];'
WANTED = f"""{{
  failed = {hosts.FAILED};
  settings = config.environment.etc."a2a-bridge/settings.json".source.text;
  credentials = config.systemd.services.a2a-bridge.serviceConfig.LoadCredential;
  setup = {{ inherit (config.systemd.services.a2a-bridge-registration) script environment; }};
  registrations = config.services.matrix-synapse.settings.app_service_config_files or [ ];
  watched = config.services.corral.watchedSecrets.a2a-bridge;
}}"""


def bridge(*texts, more=""):
    return refused_bridge.bridge(" ".join(texts), more, server="")


def second(account, secret='accountTokenFile = "/run/secrets/second";'):
    return f'agents.second = {{ url = "https://x/"; account = "{account}"; {secret} }};'


def test_an_account_needs_only_its_secret_which_is_a_credential():
    agents = SCOUT, second("@second:example.net"), SENDERS
    cases = {"alone": bridge(*agents), "beside": bridge(*agents, more=refused_bridge.SYNAPSE)}
    for host in hosts.evaluate(cases, WANTED).values():
        assert (host["failed"], host["registrations"]) == ([], [])
        assert sorted(host["credentials"]) == [
            "agent-scout.account_password_file:/run/secrets/bot",
            "agent-second.account_token_file:/run/secrets/second",
            "encryption-key:/var/lib/a2a-bridge/encryption-key",
        ]
        assert sorted(host["watched"]) == ["/run/secrets/bot", "/run/secrets/second"]
        assert host["setup"]["environment"]["TOKENS"] == "encryption-key"
        assert "a2a-bridge registration" not in host["setup"]["script"]
        loaded = BridgeSettings(**json.loads(host["settings"]), encryption_key="k" * 32)
        assert (loaded.server_name, loaded.homeserver_url) == ("example.net", "")
        assert loaded.encryption
        assert str(loaded.agents["scout"].account_password_file) == (
            "/run/credentials/a2a-bridge.service/agent-scout.account_password_file"
        )


def test_a_local_synapse_serves_its_own_accounts_without_a_registration():
    scout = SCOUT.replace("example.net", "example.org")
    host = hosts.one(bridge(scout, SENDERS, more=refused_bridge.SYNAPSE), WANTED)
    assert (host["failed"], host["registrations"]) == ([], [])
    assert json.loads(host["settings"])["homeserver_url"] == "http://127.0.0.1:8008"


def test_the_settings_build_without_the_secret(tmp_path):
    built = settings(rendered(tmp_path, SCOUT + SENDERS))
    assert built["agents"]["scout"]["account"] == "@bot:example.net"
    assert "/run/secrets" not in json.dumps(built)


def test_each_mistake_has_one_message_that_names_its_option():
    cases = {
        "settings.allowed_senders: name the people": bridge(SCOUT),
        "agents.scout.account: is among the allowed senders": bridge(
            SCOUT, 'agents.scout.allowed_senders = [ "@bot:example.net" ];'
        ),
        "agents.ghost.account: is required; give every agent": bridge(
            SCOUT, SENDERS, 'agents.ghost.url = "https://x/";'
        ),
        "agents.second.account: needs either": bridge(SCOUT, SENDERS, second("@b:example.net", "")),
        "agents: all accounts must be on one server": bridge(SCOUT, SENDERS, second("@b:other")),
        "asTokenFile: is not used": bridge(SCOUT, SENDERS, 'asTokenFile = "/run/secrets/as";'),
        "agents.scout.account: is required with a password": refused_bridge.bridge(
            'agents.scout.accountPasswordFile = "/run/secrets/bot";'
        ),
    }
    for expected, messages in hosts.evaluate(cases, hosts.FAILED).items():
        (message,) = messages
        assert message.startswith(f"services.a2a-bridge.{expected}")
