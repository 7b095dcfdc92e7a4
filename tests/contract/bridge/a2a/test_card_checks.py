"""`a2a-bridge card` and doctor find each fault in an agent card, and accept a valid one."""

import json

import pytest

from corral.bridge.a2a.card import parse
from corral.bridge.a2a.card_checks import check_agent, check_card, check_target
from corral.bridge.a2a.requests import Version
from corral.bridge.a2a.target import Target
from corral.core.diagnosis.findings import Severity
from corral.gateway.card import build_card
from tests.contract.bridge.a2a.kit import AGENT, serve_agent


async def check(url, **options):
    return await check_agent(Target(AGENT, url, **options))


def codes(report):
    return [finding.code for finding in report.findings]


@pytest.mark.parametrize("version", ["1.0", "0.3"])
async def test_good_card(tmp_path, version):
    async with serve_agent(tmp_path, card_version=version) as (_, url):
        report = await check(url)
    assert report.findings == ()
    assert report.healthy
    assert (report.protocol, report.endpoint) == (version, "http://localhost/rpc")


@pytest.mark.parametrize(("says", "speaks"), [("1.0", "0.3"), ("0.3", "1.0")])
async def test_version_mismatch_is_named(tmp_path, says, speaks):
    async with serve_agent(tmp_path, card_version=says, wires=(speaks,)) as (agent, url):
        report = await check(url)
        assert not agent.tasks
    [finding] = report.findings
    assert finding.code == "card_version_mismatch"
    assert finding.severity is Severity.WARNING
    assert f"declares {says} and the agent speaks {speaks}" in finding.text
    assert report.protocol == speaks


@pytest.mark.parametrize(
    ("options", "code"),
    [
        ({"card_version": "2.0"}, "card_no_interface"),
        ({"rpc_url": "ftp://elsewhere.example.org/"}, "card_other_server"),
        ({"card_path": "/other.json"}, "a2a_card_missing"),
        ({"wires": ()}, "card_version_mismatch"),
        ({"rpc_url": "/nowhere"}, "agent_unhealthy"),
    ],
)
async def test_faults(tmp_path, options, code):
    async with serve_agent(tmp_path, **options) as (_, url):
        report = await check(url)
    assert codes(report) == [code]
    assert not report.healthy
    assert all(finding.hint for finding in report.findings)


@pytest.mark.suite("quick")
@pytest.mark.parametrize(
    ("version", "is_gateway", "is_outdated"),
    [
        ("0.3.0", True, True),
        ("0.10.0", True, True),
        ("0.11.0", True, False),
        ("0.9.0", False, False),
        ([], True, False),
    ],
)
def test_only_corrals_gateway_before_0_11_is_outdated(version, is_gateway, is_outdated):
    served = build_card(AGENT, "/", retention_s=60) | {"version": version}
    if not is_gateway:
        del served["capabilities"]["extensions"][1:]  # any agent may be idempotent
    findings = check_card(Target(AGENT, "http://localhost/"), parse(json.dumps(served).encode()))
    assert ("gateway_outdated" in [finding.code for finding in findings]) == is_outdated


async def test_an_unreachable_agent_and_an_invalid_url(tmp_path):
    assert codes(await check(f"unix:{tmp_path / 'none'}:/")) == ["a2a_connect"]
    assert codes(await check("gopher://x")) == ["url_invalid"]


async def test_token(tmp_path):
    token = tmp_path / "token"
    token.write_text("right")
    async with serve_agent(tmp_path, token_file=token) as (_, url):
        assert codes(await check(url)) == ["a2a_http_401"]
        assert codes(await check(url, token_file=tmp_path / "none")) == ["a2a_token_unreadable"]
        assert (await check(url, token_file=token)).healthy


async def test_token_in_the_clear(tmp_path):
    def check_url(url):
        return [finding.code for finding in check_target(Target(AGENT, url, token_file=tmp_path))]

    assert check_url("http://agent.example.org/") == ["token_in_the_clear"]
    assert check_url("https://agent.example.org/") == check_url("http://127.0.0.1/") == []


async def test_idempotency_must_be_on_both_sides(tmp_path):
    async with serve_agent(tmp_path) as (_, url):
        assert codes(await check(url, idempotent=True)) == ["card_not_idempotent"]
    (tmp_path / "2").mkdir()
    async with serve_agent(tmp_path / "2", idempotent_s=60) as (_, url):
        assert codes(await check(url, idempotent=True)) == []
        assert codes(await check(url)) == ["card_idempotent"]


async def test_version_that_the_operator_set(tmp_path):
    async with serve_agent(tmp_path, card_version="1.0") as (_, url):
        report = await check(url, version=Version.V0_3)
    assert codes(report) == ["card_version_unlike_setting"]
    assert report.healthy
    assert report.protocol == "0.3"
