"""Invalid network options are refused at evaluation, and the helper units are sandboxed."""

import pytest

from tests.nix import hosts, nix, rendered_hosts, verify
from tests.nix.test_hosts import WHOLE

ADDRESS = 'namespace.egress = [ { address = "%s"; port = 1; } ]'
HOST = 'agents.a.egress.allowedHosts = [ "%s" ]'
URL = 'agents.a.apis.x = { keyFile = "/run/key"; url = "%s"; }'


def evaluate(text):
    return hosts.one(f"[ ({hosts.AGENT}) {{ services.cowboy = {{ {text}; }}; }} ]", WHOLE)


@pytest.mark.parametrize(
    ("option", "good", "bad"),
    [
        (ADDRESS, "203.0.113.255/32", ["203.0.113.700", "203.0.113.0/33", "203.0.113.08"]),
        (ADDRESS % "10.1.1.1" + '; namespace.hostAddress = "%s"', "169.254.77.1", ["10.0.0.256"]),
        ('agents.a.resources.memoryMax = "%s"', "1.5G", ["1.5", "4 GB", "101%"]),
        (HOST, "*.A-1.test:65535", ["*", "https://a.test", "a.test:65536", "a.test\\n.*"]),
        (URL, "https://a.test:8443/v1/", ["http://a.test", "https://u:p@a.test", "https://a/{x}"]),
        ('agents.a.apis.openai.keyFile = "%s"', "/run/key", ["/nix/store/key"]),
        ('redis.external.url = "%s"', "redis://a.test", ["redis://u:p@a.test"]),
    ],
)
def test_a_malformed_value_is_refused(option, good, bad):
    assert evaluate(option % good) == []
    for value in bad:
        with pytest.raises(nix.NixError, match=r"services\.cowboy\..* is not of type"):
            evaluate(option % value)


@pytest.mark.parametrize(
    ("text", "start"),
    [
        ('agents.a.hostServices = [ "x" ]', "agents.a.hostServices: unknown service x"),
        ('agents.a.hostServices = [ "x" ]; hostServices.x.port = 6379', "hostServices.x.port: "),
        ('agents.a.apis.x.keyFile = "/run/k"', "agents.a.apis.x.url: is required"),
        (
            'agents.a = { apis.openai.keyFile = "/run/k"; credentials.k = "/run/k"; }',
            "agents.a.apis.openai.keyFile: runs could read this key",
        ),
        (
            'agents.a.sources.s.runner.permissions = "deny"',
            "agents.a.sources.s.runner.permissions: applies only to",
        ),
        *(
            (
                ADDRESS % "10.1.1.1" + f'; namespace.hostAddress = "{address}"',
                "namespace.insideAddress: must be the other host address",
            )
            for address in ("10.0.0.1", "169.254.77.2", "169.254.77.3", "169.254.77.5")
        ),
        ('redis.external.caFile = "/etc/ca"', "redis.external.caFile: requires a rediss URL"),
        ("redis.external.minReplicas = 1", "redis.external.minReplicas: requires"),
    ],
)
def test_an_assertion_names_the_option(text, start):
    (message,) = evaluate(text)
    assert message.startswith(f"services.cowboy.{start}")


@pytest.mark.parametrize(
    ("host", "unit"),
    [
        ("egress", "corral-egress-a"),
        ("egress", "corral-api-a_openai"),
        ("egress", "corral-relay-api-a_openai"),
        ("egress", "corral-rotate"),
        ("routine", "corral-backup"),
        ("external", "cowboy-scout"),
        ("external", "a2a-gateway"),
    ],
)
def test_exposure_is_at_most_2(host, unit):
    rendered = rendered_hosts.rendered(rendered_hosts.MACHINES / f"{host}.nix")
    assert verify.exposure(rendered, f"{unit}.service") <= 2.0


GATEWAY = 'apis.anthropic.url = "https://gateway.test";'
SECRETS = 'environmentFiles = [ "/run/secrets/a" ];'
CUSTOM = 'runner.environment.ANTHROPIC_CUSTOM_HEADERS = "X-Team: a\\n%s: b";'
OTHERS = ["Authorization", "X-Goog-Api-Key"]


@pytest.mark.suite("ci")
@pytest.mark.parametrize(
    ("options", "removed"),
    [
        (SECRETS, OTHERS),
        ('apis.anthropic.header = "authorization";', ["X-Api-Key", "X-Goog-Api-Key"]),
        (GATEWAY + CUSTOM % "Cf-Aig-Authorization", OTHERS),
        (GATEWAY + CUSTOM % "Authorization", []),
        (GATEWAY + SECRETS, []),
    ],
)
def test_an_agents_credentials_pass_only_if_a_gateway_may_need_them(options, removed):
    host = f"""[ {{ services.corral.enable = true; services.cowboy.agents.a = {{
      runner.preset = "claude"; apis.anthropic.keyFile = "/run/key"; {options}
    }}; }} ]"""
    text = "config.systemd.services.corral-api-a_anthropic.environment.SETTINGS.text"
    route, _ = hosts.one(host, f"(builtins.fromJSON {text}).apps.http.servers.api.routes")
    assert route["handle"][0]["headers"]["request"]["delete"] == removed
