"""The default limits on spending, and what a start says about them."""

import pytest

from corral.core.errors import CorralError
from corral.local.config import spending
from tests.harness.agents.lab import write
from tests.unit.local.config.test_sandbox import configure as configure  # noqa: PLC0414

KEY = "ANTHROPIC_API_KEY=key"
CAP = "A task is stopped at an estimated cost of 25 USD"
DAY = "stopped at 100 USD a day"


@pytest.fixture
def start(configure, tmp_path):
    def start(variables, flags):
        write(tmp_path / "keys.env", variables)
        described = configure(f"--preset=claude --env-file=~/keys.env {flags}").description
        bridge = described.bridge or {}
        (finding,) = spending.explain_limits("scout", described.agents["scout"], bridge)
        daily = bridge.get("agents", {}).get("scout", {}).get("daily_cost_max")
        return " ".join([finding.text, *finding.details]), daily

    return start


@pytest.mark.parametrize(
    ("flags", "texts", "daily"),
    [
        ("--bridge", [CAP, DAY], 100),
        ("", [CAP, "Only a bridge limits a day"], None),
        ("--bridge --task-cost-max=2.5", ["cost of 2.5 USD", DAY], 100),
        ("--bridge --no-task-cost-max", ["a task has no cap", DAY], 100),
        ("--bridge --bridge-setting=agent_budget.runs=5", [DAY], 100),
        (
            "--bridge --bridge-setting=agent_budget.cost=300",
            ["300 USD a day (agent_budget)."],
            None,
        ),
        (
            (
                "--bridge --bridge-setting=agent_budget.cost=300 "
                "--bridge-setting=agents.scout.daily_cost_max=20"
            ),
            ["300 USD a day (agent_budget) or 20 USD a day"],
            20,
        ),
        ("--bridge --bridge-setting=agents.scout.budget.cost=false", [DAY], 100),
        ("--bridge --bridge-setting=agents.scout.daily_cost_max=false", ["has no limit"], False),
    ],
)
def test_an_api_key_gets_both_defaults_unless_the_user_decides(start, flags, texts, daily):
    said, limit = start(KEY, f"--isolate {flags}")
    assert [text for text in texts if text not in said] == []
    assert limit == daily


@pytest.mark.parametrize(
    ("variables", "flag", "reason"),
    [
        ("CLAUDE_CODE_OAUTH_TOKEN=token", "--isolate", "do not apply to a subscription"),
        ("ANTHROPIC_AUTH_TOKEN=sk-ant-oat01-token", "--isolate", "do not apply to a subscription"),
        (f"{KEY}\nCLAUDE_CODE_USE_BEDROCK=1", "--isolate", "with CLAUDE_CODE_USE_BEDROCK"),
        ("", "--isolate", "no API key"),
        (KEY, "", "no default limit on its cost Reason: the agent is not isolated"),
    ],
)
def test_the_start_says_where_the_defaults_do_not_apply(start, variables, flag, reason):
    said, _ = start(variables, f"--bridge {flag}")
    assert reason in said
    assert "is stopped at" not in said


@pytest.mark.parametrize("key", ["task_cost_max", "daily_cost_max"])
@pytest.mark.parametrize("value", ["0", "true", "-1", '"off"'])
def test_only_false_turns_a_default_off(configure, tmp_path, key, value):
    write(tmp_path / "up/corral.toml", f'[agents.scout]\npreset = "claude"\n{key} = {value}')
    with pytest.raises(CorralError, match=f"{key}: .*or false for no"):
        configure("--bridge")
