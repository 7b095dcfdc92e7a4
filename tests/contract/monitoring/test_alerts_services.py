"""The gateway's and the bridge's alert rules in the real `promtool`, and their runbook links."""

import re
from pathlib import Path

import pytest

from corral.bridge.appservice import server
from corral.bridge.domain import Limits
from corral.bridge.encryption import metrics as encryption
from corral.bridge.ledger.operators import metrics as counts
from corral.bridge.main import cli as bridge_cli
from corral.bridge.scheduler.loop import Scheduler
from corral.bridge.webhooks.server import make_counter
from corral.core.metrics import Metrics
from corral.gateway import metrics as figures
from corral.gateway.main import cli as gateway_cli
from tests.harness.alerts import ROOT, RUNBOOKS, Case, Rules, series
from tests.unit.docs.commands import leaves
from tests.unit.docs.reference import commands_in

MONITORING = ROOT / "monitoring"
WAL_LIMIT = 256 * 1024 * 1024
AGENT = {"agent": "scout"}
LEG = {"agent": "scout", "leg": "publish"}
CLIENT = {"client": "bridge"}
REFUSED = {"result": "conflict"}
DENIED = {"reason": "queue_room_capacity_rejected"}
RISES = "5x120 5+1x10 15x110"

WRITTEN = series("gateway_written_timestamp_seconds", {})
WORKS = series("gateway_leg_works", LEG)
DELIVERY, TASK = (series(f"gateway_oldest_{what}_seconds", AGENT) for what in ("delivery", "task"))
OVERDUE = series("gateway_overdue_total", {})
OPEN, KNOWN = series("gateway_open_tasks", CLIENT), series("gateway_known_tasks", {})
UNAUTHORIZED = series("gateway_unauthorized_total", {})
WAL = series("gateway_wal_bytes", {})

GATEWAY = Rules(
    MONITORING / "gateway.rules.yml",
    {
        WRITTEN: "0+15x240",
        WORKS: "1x240",
        DELIVERY: "60x240",
        TASK: "3900x240",
        OVERDUE: "5x240",
        OPEN: "99x240",
        series("gateway_open_tasks_max", {}): "100x240",
        KNOWN: "900x240",
        series("gateway_tasks_max", {}): "1000x240",
        UNAUTHORIZED: "5x240",
        WAL: f"{WAL_LIMIT}x240",
    },
    {
        "GatewayMetricsStale": Case(
            WRITTEN, "0+15x120 1800x120", "critical",
            "The gateway has not written its metrics for a minute.",
            "gateway.md#the-gateway-is-down",
        ),
        "GatewayLegBroken": Case(
            WORKS, "1x120 0x120", "critical",
            "The relay task publish between the gateway and scout is failing.",
            "gateway.md#redis-is-unusable", LEG,
        ),
        "GatewayDeliveryWaits": Case(
            DELIVERY, "60x120 61x120", "warning",
            "A message for scout has waited in the gateway for a minute.",
            "gateway.md#redis-is-unusable", AGENT,
        ),
        "GatewayTaskUnanswered": Case(
            TASK, "3900x120 3901x120", "warning",
            "A task of scout has had no reply for 65 minutes.",
            "gateway.md#a-task-does-not-finish", AGENT,
        ),
        "GatewayTasksOverdue": Case(
            OVERDUE, "5x120 6x120", "warning",
            "Gateway tasks timed out.", "gateway.md#a-task-does-not-finish",
        ),
        "GatewayClientFull": Case(
            OPEN, "99x120 100x120", "warning",
            "The client bridge is at its open task limit; its messages are refused.",
            "gateway.md#the-gateway-is-full", CLIENT,
        ),
        "GatewayFull": Case(
            KNOWN, "900x120 1000x120", "critical",
            "The gateway is at its stored task limit and rejects new tasks.",
            "gateway.md#the-gateway-is-full",
            also=frozenset({"GatewayNearlyFull"}),
        ),
        "GatewayNearlyFull": Case(
            KNOWN, "900x120 901x120", "warning",
            "The gateway is at 90% of its stored task limit.", "gateway.md#the-gateway-is-full",
        ),
        "GatewayUnauthorized": Case(
            UNAUTHORIZED, RISES, "warning",
            "The gateway keeps receiving requests without a valid token.",
            "gateway.md#a-token-is-rejected",
        ),
        "GatewayLogLarge": Case(
            WAL, f"{WAL_LIMIT}x120 {WAL_LIMIT + 1}x120", "warning",
            "The write-ahead log of the gateway's tasks has more than 256 MiB.",
            "storage.md#a-write-ahead-log-is-large",
        ),
    },
)  # fmt: skip

LAST = series("bridge_last_transaction_age_seconds", {})
TRANSACTIONS = series("bridge_transactions_total", REFUSED)
QUEUE = series("bridge_queue_full_total", DENIED)
FULL_HOOK = {"hook": "ci", "result": "full"}
BUDGET = {"scope": "agent", "agent": "scout", "measure": "cost"}
DEVICES_DOWN = series("bridge_encryption_devices_down", {})


def oldest(state: str) -> str:
    return series("bridge_oldest_job_age_seconds", {"state": state})


def unresolved(state: str) -> str:
    return series("bridge_jobs_unresolved", {"state": state})


BRIDGE = Rules(
    MONITORING / "bridge.rules.yml",
    {
        LAST: "7x240",
        TRANSACTIONS: "5x240",
        oldest("pending"): "300x240",
        oldest("awaiting_task"): "3000x240",
        unresolved("ambiguous"): "0x240",
        QUEUE: "5x240",
        DEVICES_DOWN: "0x240",
    },
    {
        "BridgeDown": Case(
            LAST, "7x120 stale", "critical",
            "No bridge is reporting metrics; mentions wait at the homeserver.",
            "bridge.md#the-bridge-is-down",
        ),
        "BridgeTransactionsRefused": Case(
            TRANSACTIONS, RISES, "critical",
            "The bridge keeps rejecting transactions (conflict); later events are blocked.",
            "bridge.md#transactions-are-rejected", REFUSED,
        ),
        "BridgeJobWaits": Case(
            oldest("pending"), "300x120 301x120", "warning",
            "A job has been stalled in pending for five minutes.", "bridge.md#a-job-is-stalled",
            {"state": "pending"},
        ),
        "BridgeJobUnresolved": Case(
            unresolved("ambiguous"), "0x120 2x120", "warning",
            "2 mentions ended ambiguous; review them.", "bridge.md#a-job-is-unresolved",
            {"state": "ambiguous"},
        ),
        "BridgeAgentFailing": Case(
            series("bridge_failed_runs", AGENT), "2x120 3x120", "critical",
            "The last 3 runs of scout failed.", "cowboy.md#an-agent-keeps-failing", AGENT,
        ),
        "BridgeDiskNearlyFull": Case(
            series("bridge_disks_nearly_full", {}), "0x120 1x120", "critical",
            "A disk in watched_disks is nearly full.", "storage.md#a-disk-is-nearly-full",
        ),
        "BridgeQueueFull": Case(
            QUEUE, "5x120 6x120", "warning",
            "Mentions are denied at a capacity limit (queue_room_capacity_rejected).",
            "bridge.md#the-queue-is-full", DENIED,
        ),
        "BridgeEncryptionDown": Case(
            DEVICES_DOWN, "0x120 1x120", "critical",
            "The bridge cannot receive room keys; encrypted messages go unanswered.",
            "bridge.md#room-keys-do-not-arrive",
        ),
        "BridgeWebhookRefused": Case(
            series("bridge_webhook_deliveries_total", FULL_HOOK), "0x120 1x120", "warning",
            "The webhook ci refuses requests (full).", "bridge.md#a-webhook-is-refused", FULL_HOOK,
        ),
        "BridgeBudgetExhausted": Case(
            series("bridge_budget_used_ratio", BUDGET), "0.99x120 1x120", "warning",
            "A daily agent budget is used up (cost).", "bridge.md#a-budget-is-used-up", BUDGET,
        ),
        "BridgeScheduleFailing": Case(
            series("bridge_schedules_failing", {}), "0x120 1x120", "warning",
            "The bridge has paused a schedule, or a schedule has missed a run.",
            "bridge.md#a-schedule-is-failing",
        ),
    },
)  # fmt: skip

each = pytest.mark.parametrize("rules", [GATEWAY, BRIDGE], ids=["gateway", "bridge"])
PAGES = ("bridge", "gateway")


@each
def test_the_rules_load(rules: Rules) -> None:
    rules.load()


@each
def test_each_alert_fires_past_its_limit_and_none_at_it(rules: Rules, tmp_path: Path) -> None:
    rules.fire(tmp_path)


@each
def test_every_rule_has_its_case_and_its_page(rules: Rules) -> None:
    assert rules.names() == list(rules.cases)
    rules.have_pages()


def test_the_gateways_rules_use_metrics_that_exist() -> None:
    known = {*figures.GAUGES, *(f"{name}_total" for name in figures.COUNTERS)}
    assert GATEWAY.used("gateway") <= known


def bridge_metrics() -> Metrics:
    metrics = Metrics("bridge")
    counts.JobMetrics(metrics)
    server.Counts(metrics)
    make_counter(metrics, ["ci"])
    Scheduler(None, Limits(), metrics, lambda: None)
    encryption.EncryptionMetrics(metrics)
    return metrics


def test_the_bridges_rules_use_metrics_and_results_that_exist() -> None:
    described = set(re.findall(r"^# TYPE bridge_(\w+) ", bridge_metrics().render(), re.MULTILINE))
    assert BRIDGE.used("bridge") <= described
    page = (ROOT / "docs" / "reference" / "metrics.md").read_text()
    assert set(re.findall(r"^\| `bridge_(\w+)` \|", page, re.MULTILINE)) == described
    source = Path(server.__file__).read_text()
    (results,) = re.findall(r'result=~"([^"]+)"', BRIDGE.file.read_text())
    for result in set(results.split("|")) - {"conflict", "failed"}:
        assert f'"{result.upper()}"' in source, result


def test_first_denial_registers_as_an_increase() -> None:
    """A counter that appears with 1 has not increased."""
    assert f"{QUEUE} 0.0" in bridge_metrics().render()


@pytest.mark.parametrize("page", PAGES)
def test_the_commands_of_a_page_exist(page: str) -> None:
    text = (RUNBOOKS / f"{page}.md").read_text()
    used = [
        (program, words)
        for program in ("a2a-bridge", "corral-gateway")
        for words in commands_in(text, program)
    ]
    assert used
    known = {
        program: [words[1:] for words, _ in leaves((program,), group)]
        for program, group in (("a2a-bridge", bridge_cli), ("corral-gateway", gateway_cli))
    }
    known["a2a-bridge"].append(("webhooks",))  # a group that also runs alone
    for program, words in used:
        assert any(words[: len(one)] == one for one in known[program]), (program, words)
