"""Each preset's real agent reaches a TLS model API through Caddy, configured only by the modules.

The upstream is a second Caddy, which requires the real key and the provider's real path.
"""

import json
import subprocess
from contextlib import ExitStack

import pytest

from corral.local.servers.wait import until
from tests.agents.test_turns import share_channels
from tests.contract.agents import AgentChannel, house_with
from tests.harness import conda
from tests.harness.agents.lab import MODEL_PORT, AgentLab, install_other
from tests.nix import hosts

KEY = "sk-real&key/0123456789"
HEADERS = {
    "anthropic": ("X-Api-Key", KEY, "/v1/messages*"),
    "gemini": ("X-Goog-Api-Key", KEY, "/v1beta/models/*"),
    "openai": ("Authorization", f"Bearer {KEY}", "/v1/responses"),
}
UPSTREAM = "127.0.0.1:8443"
CERTIFICATE = (
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=mock"
    " -addext subjectAltName=IP:127.0.0.1 -keyout tls.key -out ca"
)
WANTED = """{
  run = lib.mapAttrs (_: toString) config.systemd.services.cowboy-runner-a.environment;
  sources = config.environment.etc."cowboy/a/sources.json".source.text;
  proxy = lib.head (lib.attrValues (lib.mapAttrs
    (_: unit: { inherit (unit) script; settings = unit.environment.SETTINGS.text; })
    (lib.filterAttrs (name: _: lib.hasPrefix "corral-api-" name) config.systemd.services)));
  port = (lib.head (lib.attrValues config.services.cowboy.agents.a.apis)).port;
}"""


@pytest.fixture(scope="module")
def caddy():
    return conda.program("caddy", "2.11.2")


@pytest.fixture(scope="module")
def nixpkgs_prefixes():
    return [install_other("nixpkgs"), install_other("2")]


@pytest.fixture(scope="module")
def lab(caddy, nixpkgs_prefixes):
    with AgentLab(share=[caddy.parent, *nixpkgs_prefixes]) as started:
        subprocess.run(CERTIFICATE.split(), cwd=started.root, check=True, capture_output=True)
        (started.root / "key").write_text(f"{KEY}\r\n")
        yield started


def serve(stack, lab, port, *argv):
    process = subprocess.Popen(lab.command(*argv), cwd=lab.root)
    stack.callback(process.wait)
    stack.callback(process.kill)
    probe = lab.command("bash", "-c", f"exec 2>&- 3</dev/tcp/127.0.0.1/{port}")
    until(lambda: subprocess.call(probe, cwd=lab.root) == 0, 60, f"port {port}")


def start_upstream(stack, lab, caddy, api):
    header, value, path = HEADERS[api]
    (lab.root / "Caddyfile").write_text(f"""{{
        admin off
        auto_https off
    }}
    :8443 {{
        bind 127.0.0.1
        tls ca tls.key
        @valid {{
            header {header} "{value}"
            path {path}
        }}
        handle @valid {{
            reverse_proxy 127.0.0.1:{MODEL_PORT}
        }}
        respond 401
    }}
    """)
    serve(stack, lab, 8443, caddy, "run")


def start_proxy(stack, lab, caddy, host):
    """Run the unit's script. The proxy listens on the relay's port, so no relay is needed."""
    settings = json.loads(host["proxy"]["settings"])
    server = settings["apps"]["http"]["servers"]["api"]
    server["listen"] = [f"127.0.0.1:{host['port']}"]
    server["routes"][0]["handle"][0]["transport"]["tls"]["root_ca_pem_files"] = ["ca"]
    (lab.root / "proxy.json").write_text(json.dumps(settings))
    variables = [f"PATH={caddy.parent}", "CREDENTIALS_DIRECTORY=.", "SETTINGS=proxy.json"]
    serve(stack, lab, host["port"], "env", *variables, "/bin/bash", "-c", host["proxy"]["script"])


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("preset", "api"),
    [
        ("claude", "anthropic"),
        ("codex", "openai"),
        ("gemini", "gemini"),
        ("opencode", "anthropic"),
        ("opencode", "gemini"),
        ("opencode", "openai"),
    ],
)
@pytest.mark.parametrize("origin", ["npm", "nixpkgs"])
async def test_a_preset_needs_only_a_key_file(lab, caddy, nixpkgs_prefixes, origin, preset, api):
    url = f"https://{UPSTREAM}{'/v1' if api == 'openai' else ''}"
    module = f"""{{ services.cowboy.enable = true; services.cowboy.agents.a = {{
      sources.a2a.runner.preset = "{preset}";
      apis.{api} = {{ keyFile = "/run/key"; url = "{url}"; caFile = "/run/ca"; }};
    }}; }}"""
    host = hosts.one(f"[ {module} ]", WANTED)
    runner = json.loads(host["sources"])["sources"]["a2a"]["runner"]
    home = lab.root / f"home-{origin}-{preset}-{api}"
    home.mkdir()
    of_unit = {name: value for name, value in host["run"].items() if "/nix/store" not in value}
    variables = of_unit | runner["environment"] | {"HOME": str(home)}
    assert KEY not in json.dumps(variables)
    # The lab's own keys and addresses are removed.
    prefixes = nixpkgs_prefixes if origin == "nixpkgs" else []
    first = "".join(f"{prefix}/node_modules/.bin:" for prefix in prefixes)
    clean = f'exec env -i PATH="{first}$PATH" TMPDIR="$TMPDIR" "$@"'
    command = lab.command("sh", "-c", clean, "-", *map("=".join, variables.items()))

    with ExitStack() as stack:
        start_upstream(stack, lab, caddy, api)
        start_proxy(stack, lab, caddy, host)
        runner |= {"command": [*command, *runner["command"]], "environment": variables}
        async with house_with(runner) as house:
            share_channels(house.deployment, lab)
            await house.start()
            chat = AgentChannel(house)
            reply = await chat.say("WORD-proxied")
            assert reply.content.endswith(b"remembered: proxied"), await chat.output(reply)
