"""Unset timeouts follow the agent's, and the doctors report a conflict."""

import json

import pytest

from corral.bridge import service
from corral.bridge.a2a import card, card_checks
from corral.gateway.card import build_card
from corral.gateway.doctor.checks import check_timeouts
from corral.gateway.settings import GatewaySettings
from corral.local.config import agents, last_start
from corral.local.stack import own_agent
from corral.local.stack.bridge import BridgeStack, Options
from corral.local.starting.reporting import print_finding

DAY_S = 86_400
BOTH = {"task_timeout_s": 90, "input_wait_timeout_s": 80}


@pytest.mark.parametrize(
    ("table", "bridge", "gateway", "expected", "warnings"),
    [
        ({}, {}, {}, (None, None, DAY_S, DAY_S), 0),
        (
            {"turn_timeout_s": 100_000, "approval_timeout_s": DAY_S},
            {},
            {},
            (None, None, 100_060, 86_460),
            0,
        ),
        ({}, BOTH, {}, (90, 80, DAY_S, DAY_S), 2),
        ({}, {"agents": {"scout": BOTH}}, {}, (90, 80, DAY_S, DAY_S), 2),
        ({}, {}, {"task_timeout_s": 70, "input_timeout_s": 60}, (None, None, 70, 60), 2),
    ],
)
def test_unset_timeouts_follow_the_agent(
    tmp_path_factory, table, bridge, gateway, expected, warnings
):
    base = tmp_path_factory.mktemp("up")
    own = agents.read_agent({"preset": "claude", **table}, base, base)
    stack = BridgeStack(
        Options(base, settings=bridge, gateway=True, own=own, gateway_settings=gateway)
    )
    front = GatewaySettings(**json.loads(stack.side.front.config_file.read_bytes()))
    target = service.agent_targets(stack.settings)["scout"]
    in_bridge = [None if name in target.unset else getattr(target, name) for name in BOTH]
    assert (*in_bridge, front.limits.task_timeout_s, front.limits.input_timeout_s) == expected

    served = build_card("scout", "/", retention_s=DAY_S, profile=front.profile("scout"))
    found = [*card_checks.check_card(target, card.parse(json.dumps(served).encode()))]
    found += check_timeouts(front)
    assert sum(one.code.endswith("timeout_mismatch") for one in found) == warnings


@pytest.mark.parametrize("name", ["claude", "codex", "gemini", "opencode"])
def test_a_preset_that_was_saved_without_timeouts_gets_them(tmp_path, name):
    runner = {key: value for key, value in agents.read_preset(name).items() if "timeout" not in key}
    text = own_agent.format_agent(own_agent.OwnAgent(runner, str(tmp_path)))
    (tmp_path / own_agent.FILE_NAME).write_text(text)
    imported = last_start.import_agent(tmp_path, print_finding)
    assert imported.runner["approval_timeout_s"] == 43_200
    assert agents.describe_agent(imported)["preset"] == name
