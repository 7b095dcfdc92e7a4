"""Behind the proxy, an agent keeps its models and the operator's values, and sees no secret."""

import json
import subprocess

import pytest

from corral.runner.network.launch import isolate_command
from corral.runner.network.plan import Egress, NetworkPlan
from corral.runner.network.spec import SPEC_VARIABLE
from tests.unit.runner.test_proxy import KEY, read, serving
from tests.unit.runner.test_proxy import server as server  # noqa: PLC0414
from tests.unit.runner.turns.test_environment_script import AS_CLAUDE

HAIKU = "ANTHROPIC_DEFAULT_HAIKU_MODEL"
OPENCODE = "OPENCODE_CONFIG_CONTENT"


@pytest.fixture
def isolate(tmp_path):
    def isolate(variables, program="agent", closed=()):
        plan = NetworkPlan(records=tmp_path / "scout", closed=closed)
        inside = isolate_command(plan, [], [program], variables, Egress())[1]
        return inside, json.loads(inside.pop(SPEC_VARIABLE))

    return isolate


@pytest.mark.parametrize(
    ("given", "model"),
    [
        ({}, "claude-haiku-5-5"),
        ({"ANTHROPIC_BASE_URL": "https://api.anthropic.com/"}, "claude-haiku-5-5"),
        ({"ANTHROPIC_BASE_URL": "https://llm.test"}, None),
        ({"CLAUDE_CODE_USE_BEDROCK": "1"}, None),
        ({HAIKU: "own"}, "own"),
    ],
)
def test_claudes_cheap_model_yields_to_the_operator(isolate, given, model):
    inside, _ = isolate({"ANTHROPIC_API_KEY": KEY} | given)
    assert inside.get(HAIKU) == model


@pytest.mark.parametrize("key", ["lmstudio", "lm-studio"])
def test_a_key_of_plain_words_is_hidden_but_garbles_no_name(isolate, key):
    names = {
        "ANTHROPIC_MODEL": f"{key}-community/coder",
        "MODEL_PROVIDER": key,
        "DOCS": f"http://{key}:1234/{key} ~/.{key}",
        "SETTINGS": json.dumps({key: f"{key}/coder", "enabled_providers": ["a", key]}),
    }
    copies = {"COPY": key, "FLAGS": f"--key={key} 'Bearer {key}'", "URL": f"https://a:{key}@b"}
    inside, _ = isolate({"ANTHROPIC_AUTH_TOKEN": key} | names | copies)
    assert {name: value for name, value in inside.items() if key in value} == names


def describe_gateways(url, value):
    """Return each way to give a gateway's header."""
    header = {"Gate-Api-Key": value}

    def codex(**more):
        provider = {"base_url": url, "env_key": "KEY", **more}
        return {"KEY": KEY, "CODEX_CONFIG": json.dumps({"model_providers": {"a": provider}})}

    def opencode(headers):
        options = {"baseURL": url, "apiKey": "{env:KEY}", "headers": headers}
        return {"KEY": KEY, OPENCODE: json.dumps({"provider": {"a": {"options": options}}})}

    claude = {"ANTHROPIC_BASE_URL": url, "CLAUDE_CODE_OAUTH_TOKEN": KEY}
    gemini = {"GOOGLE_GEMINI_BASE_URL": url, "GEMINI_API_KEY": KEY}
    return [
        claude | {"ANTHROPIC_CUSTOM_HEADERS": f"Gate-Api-Key: {value}\r\nX-Team: a"},
        gemini | {"GEMINI_CLI_CUSTOM_HEADERS": f"Gate-Api-Key:{value}, X-Team: a"},
        codex(http_headers=header),
        codex(env_http_headers={"Gate-Api-Key": "GATE"}) | {"GATE": value},
        opencode(header),
        opencode({"Gate-Api-Key": "Bearer {env:GATE}"}) | {"GATE": value.split()[1]},
    ]


@pytest.mark.parametrize("secret", ["sk-1234", "gateway-secret-4711"])
async def test_the_operators_header_arrives_and_stays_hidden(isolate, server, blockbuster, secret):
    blockbuster.deactivate()
    placeholder = "corral-dummy-key-header_0"
    sent = [f"{name}: Bearer {placeholder}" for name in ("gate-api-key", "X-Echo")]
    for variables in describe_gateways(f"http://127.0.0.1:{server.port}", f"Bearer {secret}"):
        inside, spec = isolate(variables)
        assert secret not in str(inside)
        assert placeholder in str(inside)
        async with serving(spec) as send:
            error = await read(send("GET /?status=401", *sent, "Gate-Api-Key: theirs"))
        headers = server.requests.pop()[1]
        assert headers.getall("Gate-Api-Key") == [f"Bearer {secret}"]
        assert secret not in headers["X-Echo"]
        assert KEY in str(headers)
        assert "gateway-secret" not in error


@pytest.mark.parametrize(
    ("program", "config", "origins"),
    [
        ("opencode", "", ["https://openrouter.ai"]),
        ("opencode", '{"model": "openrouter/a/b"} // mine', ["https://openrouter.ai"]),
        (
            "opencode",
            '{"provider": {"openrouter": {"options": {"baseURL": "https://llm.test"}}}}',
            ["https://llm.test"],
        ),
        ("opencode", '{"model": "anthropic/a"}', []),
        ("opencode", "{unreadable", []),
        ("claude-agent-acp", "", []),
    ],
)
def test_openrouters_key_is_hidden_where_the_model_uses_the_proxy(
    isolate, program, config, origins
):
    variables = {"OPENROUTER_API_KEY": KEY, OPENCODE: config}
    inside, spec = isolate(variables, program)
    assert [route["origin"] for route in spec["routes"]] == origins
    assert ("http://127.0.0.1" in inside[OPENCODE]) == bool(origins)
    assert "disabled_providers" not in inside[OPENCODE]
    for seen in (inside, isolate(variables, "git", spec["closed"])[0]):
        assert (KEY in str(seen)) != bool(origins)


def test_claudes_commands_keep_the_options_for_node(isolate):
    inside, _ = isolate({"NODE_OPTIONS": "--own"})
    command = [*AS_CLAUDE, "/usr/bin/printenv", "NODE_OPTIONS"]
    assert subprocess.check_output(command, env=inside) == b"--require /run/quiet_proxy.cjs --own\n"
