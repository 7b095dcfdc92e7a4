"""A project's token opens its forge to the runner, and to no sandbox."""

import json
import re

import pytest

from corral.runner.forge.api.github import locate_root
from corral.runner.network.hosts import parse_url
from tests.nix import hosts, nix

LOGS = "productionresultssa7.blob.core.windows.net:443"
UPLOADS = "private-user-images.githubusercontent.com:443"
WANTED = f"""{{
  failed = {hosts.FAILED};
  filter = config.environment.etc."cowboy/b/egress.filter".text or "";
  facts = config.environment.etc."cowboy/b/isolation.json".text;
  relays = map (relay: {{ inherit (relay) port users target; }})
    (import {nix.ROOT}/modules/egress/derived.nix {{
      inherit lib; cfg = config.services.cowboy;
    }}).relays;
}}"""


def inspect(project, more=""):
    text = f"""agents.b = {{
      isolate = true;
      sources.s.runner = {{
        kind = "acp"; command = [ "x" ];
        projects.shop = {{ path = "/srv/shop"; tokenFile = "/run/token"; {project} }};
        projects.wiki = {{ path = "/srv/wiki"; forge_url = "https://tokenless.test"; }};
      }};
    }}; {more}"""
    host = hosts.one(f"[ ({hosts.AGENT}) {{ services.cowboy = {{ {text} }}; }} ]", WANTED)
    return host | {"facts": json.loads(host["facts"])}


def name_api(url):
    return parse_url(locate_root(url)).authority


@pytest.mark.parametrize(
    ("project", "forge", "opened", "closed"),
    [
        ("", "github.com", ["github.com:443", name_api("https://github.com"), LOGS, UPLOADS], []),
        ('forge_url = "https://GitHub.com/";', "github.com", [LOGS], ["github.com:22"]),
        (
            'forge = "github"; forge_url = "https://acme.ghe.com";',
            "acme.ghe.com",
            ["acme.ghe.com:443", name_api("https://acme.ghe.com"), LOGS],
            ["github.com:443", "other.ghe.com:443"],
        ),
        ('forge_url = "https://gitlab.com";', "gitlab.com", ["storage.googleapis.com:443"], [LOGS]),
        (
            'forge = "gitea"; forge_url = "https://git.test:3000/sub";',
            "git.test:3000",
            ["git.test:3000"],
            ["git.test:443", "github.com:443", LOGS],
        ),
        ('forge = "gitea";', None, [], ["github.com:443"]),
    ],
)
def test_only_the_runner_gets_the_forges_hosts(project, forge, opened, closed):
    host = inspect(project)
    assert host["failed"] == []
    admitted = [
        target
        for target in (*opened, *closed, "tokenless.test:443")
        if any(re.search(pattern, target) for pattern in host["filter"].split())
    ]
    assert admitted == opened
    assert host["facts"]["forges"] == ({"shop": forge} if forge else {})
    assert host["facts"]["allowed_hosts"] == host["facts"]["askable_hosts"] == []


@pytest.mark.parametrize(
    ("more", "users"),
    [("", ["b"]), ('hostServices.git.port = 3000; agents.a.hostServices = [ "git" ];', ["a", "b"])],
)
def test_a_forge_on_this_host_gets_a_relay_for_the_runner(more, users):
    host = inspect('forge = "gitea"; forge_url = "http://localhost:3000";', more)
    assert host["failed"] == []
    assert host["relays"] == [{"port": 3000, "users": users, "target": "127.0.0.1:3000"}]
    assert host["facts"]["allowed_hosts"] == []


@pytest.mark.parametrize(
    "url", ["git.test", "https://*.test", "https://me:secret@git.test", "https://git.test:65536"]
)
def test_an_invalid_address_is_refused_and_opens_nothing(url):
    host = inspect(f'forge_url = "{url}";')
    (message,) = host["failed"]
    assert message.startswith("services.cowboy.agents.b.sources.s.runner.projects.shop.forge_url: ")
    assert host["filter"] == ""
