"""`services.corral.public`. The `public` scenario runs it with nginx, Synapse and a client."""

import json

import pytest

from tests.nix import hosts

DOMAIN = "m.test"
ALICE = 'users.alice.passwordFile = "/run/secrets/alice";'
SYNAPSE = "services.matrix-synapse.settings"
WANTED = f"""{{
  refused = {hosts.FAILED};
  inherit (config) warnings;
  doctor = config.environment.etc."corral/public.json".text;
  ports = config.networking.firewall.allowedTCPPorts;
  synapse = lib.filterAttrs (name: _: name != "log_config") config.{SYNAPSE};
  sites = lib.mapAttrs (_: site: {{
    tls = site.enableACME && site.forceSSL;
    forwarded = lib.attrNames (lib.filterAttrs (_: at: at.proxyPass != null) site.locations);
    locations = lib.mapAttrs (_: at: at.alias.text or at.return) site.locations;
  }}) config.services.nginx.virtualHosts;
  backup = config.environment.etc."corral/synapse.json".text or null;
  homes = config.environment.etc."corral/homes.json".text or null;
  timers = lib.attrNames config.systemd.timers;
  bridge = config.environment.etc."a2a-bridge/settings.json".source.text;
}}"""


def host(public="", more=""):
    return f"""[ {{
      services.corral.enable = true;
      services.corral.public = {{ enable = true; domain = "{DOMAIN}"; {public} }};
      services.cowboy.agents.scout.runner.kind = "echo";
      security.acme.acceptTerms = true;
      {more}
    }} ]"""


def listener(options):
    resources = 'resources = [ { names = [ "client" ]; } ];'
    return f"{SYNAPSE}.listeners = [ {{ port = 8008; {options} {resources} }} ];"


IN_USE = f"""
  services.matrix-synapse.enable = true;
  services.nginx.virtualHosts = {{
    "www.test".root = "/srv/www";
    "{DOMAIN}" = {{
      addSSL = true;
      useACMEHost = "wildcard";
      locations."/_matrix/".proxyPass = "http://[::1]:8008";
      locations."/_matrix/media/".return = 410;
    }};
  }};
"""
HOSTS = {
    "in use": host(ALICE, IN_USE),
    "in use, closed": host("federation.enable = false;", IN_USE),
    "default": host(ALICE),
    "hooked": host(
        more="""services.a2a-bridge.webhooks.ci = {
          agent = "scout"; room = "@alice:m.test"; prompt = "Look."; auth = "bearer";
          secretFile = "/run/secrets/ci";
        };"""
    ),
    "open": host("federation.enable = true; registration.enable = true; webClient.enable = true;"),
    "moved": host(
        more=f"""services.postgresql.settings = {{
          port = 5433; unix_socket_directories = "/run/a, /b";
        }};
        services.nginx.defaultSSLListenPort = 8443;
        services.matrix-synapse.dataDir = "/srv/synapse";
        {SYNAPSE}.database.args.database = "rooms";"""
    ),
    "existing": host(
        "openFirewall = false;",
        f'{SYNAPSE} = {{ server_name = "old.test"; database.name = "sqlite3"; }};',
    ),
}
REFUSED = {
    "corral.public.users.Alice: must be": host('users.Alice.passwordFile = "/a";'),
    "corral.public.users.scout: is the localpart": host('users.scout.passwordFile = "/a";'),
    "corral.public.webClient.domain": host(
        f'webClient = {{ enable = true; domain = "{DOMAIN}"; }};'
    ),
    "matrix-synapse.settings.listeners": host(more=listener("tls = false; x_forwarded = false;")),
    "corral.backup.includeSynapse": host(more=f'{SYNAPSE}.database.args.host = "db.test";'),
}


@pytest.fixture(scope="module")
def evaluated():
    return hosts.evaluate(HOSTS, WANTED)


def test_a_domain_gives_a_closed_homeserver_with_tls_encryption_and_backups(evaluated):
    default = evaluated["default"]
    assert (default["refused"], default["ports"]) == ([], [80, 443])
    expected = {
        "server_name": DOMAIN,
        "public_baseurl": f"https://{DOMAIN}/",
        "enable_registration": False,
        "federation_domain_whitelist": [],
    }
    assert expected.items() <= default["synapse"].items()
    assert list(default["sites"]) == [DOMAIN]
    assert default["sites"][DOMAIN]["tls"]
    assert not [path for path in default["sites"][DOMAIN]["forwarded"] if "federation" in path]
    assert json.loads(default["bridge"])["encryption"]
    assert "corral-backup" in default["timers"]
    assert [home["agent"] for home in json.loads(default["homes"])["homes"]] == ["scout"]


def test_federation_registration_and_the_web_client_can_be_enabled(evaluated):
    synapse, sites = evaluated["open"]["synapse"], evaluated["open"]["sites"]
    assert "federation_domain_whitelist" not in synapse
    assert (synapse["enable_registration"], synapse["registration_requires_token"]) == (True, True)
    assert {"/_matrix/federation/", "/_matrix/key/"} <= set(sites[DOMAIN]["forwarded"])
    assert f'"{DOMAIN}:443"' in sites[DOMAIN]["locations"]["= /.well-known/matrix/server"]
    web = sites[f"chat.{DOMAIN}"]
    settings = json.loads(web["locations"]["= /config.json"])
    assert web["tls"]
    assert settings["default_server_config"]["m.homeserver"]["base_url"] == f"https://{DOMAIN}/"


def test_the_proxy_forwards_webhooks_only_if_there_are_any(evaluated):
    forwarded = (evaluated[name]["sites"][DOMAIN]["forwarded"] for name in ("default", "hooked"))
    assert ["/hooks/" in paths for paths in forwarded] == [False, True]


def test_a_host_with_a_webhook_holds_a_burst_of_deliveries(evaluated):
    plain, hooked = (json.loads(evaluated[name]["bridge"]) for name in ("default", "hooked"))
    assert "room_queue_capacity" not in plain
    assert (hooked["room_queue_capacity"], hooked["webhooks"]["ci"]["burst"]) == (128, 64)


def test_ports_and_paths_follow_the_options_of_other_modules(evaluated):
    moved = evaluated["moved"]
    assert (moved["refused"], moved["ports"]) == ([], [80, 8443])
    backup = json.loads(moved["backup"])
    assert backup["database"] == "postgresql://matrix-synapse@/rooms?host=/run/a&port=5433"
    assert backup["media"] == "/srv/synapse/media_store"
    assert json.loads(moved["bridge"])["database"].endswith("?host=/run/a&port=5433")


def test_an_existing_synapse_keeps_its_name_and_database(evaluated):
    existing = evaluated["existing"]
    assert (existing["refused"], existing["ports"]) == ([], [])
    assert existing["synapse"]["server_name"] == "old.test"
    assert json.loads(existing["backup"])["database"] == "/var/lib/matrix-synapse/homeserver.db"


def test_a_synapse_that_is_in_use_keeps_its_federation_registration_and_locations(evaluated):
    synapse, site = evaluated["in use"]["synapse"], evaluated["in use"]["sites"][DOMAIN]
    closing = {"federation_domain_whitelist", "trusted_key_servers", "registration_requires_token"}
    assert not (closing | {"registration_shared_secret_path"}) & set(synapse)
    assert "/_matrix/media/" not in site["forwarded"]
    assert {path for path, reply in site["locations"].items() if reply} == {"/_matrix/media/"}

    closed = evaluated["in use, closed"]
    assert closed["synapse"]["federation_domain_whitelist"] == []
    assert "404" in closed["sites"][DOMAIN]["locations"]["/_matrix/federation/"]


def test_a_virtual_host_that_is_in_use_keeps_its_certificate(evaluated):
    wanted = f'with config.services.nginx.virtualHosts."{DOMAIN}"; [ enableACME forceSSL ]'
    assert hosts.one(HOSTS["in use"], wanted) == [False, False]
    units = [json.loads(evaluated[name]["doctor"])["homeserver"] for name in ("in use", "default")]
    assert [site["acme_unit"] for site in units] == [
        "acme-order-renew-wildcard.service",
        f"acme-order-renew-{DOMAIN}.service",
    ]


def test_taking_the_place_of_the_default_site_is_a_warning(evaluated):
    (warning,) = evaluated["in use"]["warnings"]
    assert warning.startswith('services.nginx.virtualHosts."www.test".default')
    assert evaluated["open"]["warnings"] == []


def test_each_refusal_names_its_option():
    for option, messages in hosts.evaluate(REFUSED, hosts.FAILED).items():
        assert [message.startswith(f"services.{option}") for message in messages] == [True]
