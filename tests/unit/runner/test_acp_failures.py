"""Usage limits, error codes, and sentences that start like a command."""

import time
from datetime import UTC, datetime, timedelta
from unittest.mock import AsyncMock, Mock

import pytest

from corral.core.failures.kinds import Cure, Kind, find_cure
from corral.core.failures.resets import read_reset
from corral.core.failures.texts import CAUSES
from corral.runner.acp.connection import Connection
from corral.runner.acp.errors import ErrorSigns, allow_retry
from corral.runner.acp.rpc import RequestError
from corral.runner.acp.session.slash_commands import SlashCommands
from corral.runner.replies.outcome import AgentError
from corral.runner.vendors import codex
from corral.runner.vendors.registry import find_vendor

NOW = datetime(2026, 12, 28, 12, 0, 30, tzinfo=UTC)


@pytest.mark.parametrize(
    ("epoch_s", "words", "expected"),
    [
        (NOW.timestamp() + 3600, "resets 9am (UTC)", "2026-12-28 13:01"),
        (None, "resets 3pm (Europe/Berlin)", "2026-12-28 14:01"),
        (1e30, "resets 12am (America/Port-au-Prince)", "2026-12-29 05:01"),
        ("x", "resets Jan 1, 2027, 8:36am (UTC)", "2027-01-01 08:37"),
        (None, "resets Jan 2 at 8am (UTC)", "2027-01-02 08:01"),
        (None, "or try again at 10:16 PM.", "2026-12-28 13:17"),
        (None, "Try again at 9:00 PM.", "2026-12-28 12:01"),
        (None, "try again at Jan 1st, 2027 8:36 AM.", "2026-12-31 23:37"),
        (None, "resets Feb 31, 9am", None),
        (None, "resets 9am (Mars/Olympus)", None),
        (5, "try again later", None),
    ],
)
def test_the_reset_time_is_read_in_the_agents_zone(epoch_s, words, expected):
    reset = read_reset(epoch_s, words, "Asia/Tokyo", NOW)
    assert (reset and f"{reset:%F %R}") == expected


@pytest.mark.parametrize(
    ("zone", "expected"),
    [
        (":Asia/Tokyo", "13:17"),
        (":/usr/share/zoneinfo/Asia/Tokyo", "13:17"),
        ("JST-9", "13:17"),
        ("AEST-10AEDT,M10.1.0,M4.1.0/3", "11:17"),
        ("/missing/localtime", "22:17"),
        (__file__, None),
        ("Mars/Olympus", None),
    ],
)
def test_tz_may_be_a_name_a_file_or_a_rule(zone, expected):
    reset = read_reset(None, "try again at 10:16 PM", zone, NOW)
    assert (reset and f"{reset:%R}") == expected


def judge_error(words, data=None, quota=None):
    signs = ErrorSigns()
    signs.quota = quota
    cause, failure = signs.explain(words, data, "")
    return allow_retry(AgentError("agent_error", cause, "", failure).build_notice()).failure


REJECTED = "-32603 Internal error: API Error: Request rejected (429) · "
QUOTA = "429 You exceeded your current quota, please check your plan and billing details."
ERRORS = {
    Kind.RATE_LIMIT: [
        "exceeded retry limit, last status: 429 Too Many Requests",
        "rate limit exceeded: Slow down",
        "rate limit exceeded: Used 29000. Add a payment method under account/billing",
        "429 Rate limit reached on requests per day. Please try again in 8.6s.",
        f"{REJECTED}Reduce the prompt length or the maximum number of tokens requested",
        f"{REJECTED}Too many tokens, please wait",
        "-32603 Internal error: Too many tokens, please wait before trying again.",
        "API Error: 400 ThrottlingException: Rate exceeded",
        f"{QUOTA}\n* limit: 15\nPlease retry in 20.5s.",
        f"{REJECTED}Slow down. Higher rate limits are available on Pro and Enterprise plans.",
        "429 Too many requests. Upgrade to Pro to get more requests per minute.",
        "429 No capacity is available for paid plans. Try again in 20 s.",
    ],
    Kind.TIER_CAP: [f"{REJECTED}You have crossed your monthly API usage threshold"],
    Kind.NOT_IN_PLAN: [
        f"{REJECTED}This model is not available on your current plan",
        f"{REJECTED}Your subscription plan does not yet include access to it",
        f"{REJECTED}This model requires a Max plan",
        f"{REJECTED}This model is available on Pro and Enterprise plans.",
        "last status: 429 Too Many Requests: gpt-5.5 is only available to Plus subscribers",
        "429 Opus 4.8 is not available on the Free plan",
        "429 Access to this model is restricted to paid tiers",
        "429 Upgrade to Pro to use this model",
    ],
    Kind.LOGIN: ["API Error: 403 OAuth token has been revoked"],
    Kind.CREDIT: [QUOTA, f"{REJECTED}Insufficient balance"],
    Kind.QUOTA: [
        "500 You have exhausted your daily quota on this model.",
        "429 Monthly quota used",
    ],
    Kind.CERTIFICATE: ["unexpected status 502 Bad Gateway: any words (certificate_invalid)"],
    Kind.MODEL: [
        "500 This model models/gemini-2.5-pro is no longer available to new users.",
        "500 Requested entity was not found.",
        "400 The 'x' model is not supported",
    ],
    Kind.TOO_MANY_BYTES: ["-32603 Internal error: Request too large (max 32MB).", "API Error: 413"],
    Kind.POLICY: ["It was flagged for possible cybersecurity risk.", '{"code": "cyber_policy"}'],
    Kind.UNVERIFIED: ["unexpected status 404: Your organization must be verified to use a model"],
    Kind.TOO_LONG: ["Too many tokens in the prompt", "API Error: 400 Too many tokens"],
    Kind.UNKNOWN: ["TypeError at cli.js:429:12", "Disk quota exceeded", "-32603 Internal error"],
}


@pytest.mark.parametrize("kind", ERRORS)
def test_only_a_passing_limit_is_retried_and_the_rest_is_named(kind):
    for words in ERRORS[kind]:
        failure = judge_error(words, {"errorKind": "rate_limit"} if REJECTED in words else None)
        assert (failure.kind, bool(failure.safe_stop_ms)) == (kind, kind is Kind.RATE_LIMIT), words


def test_every_kind_has_a_sentence():
    assert set(CAUSES) == set(Kind)


@pytest.mark.parametrize(
    ("words", "wait_s"),
    [
        ("Please try again in 1h6m30.5s.", 3990),
        ("Please retry after 900 seconds.", 900),
        ('{"retryDelay": "300s"}', 300),
        ("Retry-After: 120", 120),
        ("Please try again in 700ms.", 0),
        ("Please wait 86400 seconds before retrying.", 86_400),
        ("Try again in 1 hour and 30 minutes.", 5400),
        ("Wait for about 1 week, 2 days, 3 hrs, 4 mins, and 5 secs", 788_645),
        ("Retry in 7,200,000 milliseconds", 7200),
        ("Please wait an hour and a half", 5400),
        ("Please wait half an hour", 1800),
        ("Try again in twenty-five minutes", 1500),
        ("Try again in 1-2 hours", 7200),
        ("Retry the request in 20 minutes", 1200),
        ("Try again 30 minutes later", 1800),
        ("It resets in 01:30:00", 5400),
        ('{"retry_after_ms": 90000}', 90),
        ('{"retryDelay": "PT1H30M"}', 5400),
        ("Wait a moment, or retry in 2 months, 3 more times", 60 * 86_400),
        ("Daily limit reached. Please wait 2 hours.", 7200),
        ("Retry after 2027-01-05", 0),
        ("We waited 600 seconds. The limit is 5 per 24 hours.", 0),
    ],
)
def test_a_rate_limit_ends_no_sooner_than_its_text_says(words, wait_s):
    began_s = time.time()
    end_s = judge_error(f"429 {words}").resets_at_ms / 1000
    assert began_s + wait_s <= end_s <= time.time() + wait_s + 61 if wait_s else not end_s


@pytest.mark.parametrize(
    ("words", "is_outage"),
    [
        ("API Error: 529 Overloaded", True),
        ("unexpected status 522 <unknown status code>", True),
        ("API Error: Connection dropped (ECONNRESET)", True),
        ("stream disconnected before completion: error sending request", True),
        ("stream disconnected before completion: reason: content_filter", False),
        ("unexpected status 403 Forbidden: unavailable in your region", False),
        ("500 exception TypeError: fetch failed sending request", True),
        ("unexpected status 503: the authentication service is down", True),
        ("API Error: 529 Overloaded (not your usage limit)", True),
        ("Network is unreachable (os error 101)", True),
        ("500 Internal error encountered.", True),
        ("500 An internal error has occurred. Please retry or report it", True),
        ("-32603 Internal error: Provider returned error", True),
        ("-32603 Internal error: Gateway Timeout", True),
        ("-32603 Internal error: The server had an error while processing your request", True),
        ("API Error: 504 the request ran too long", True),
        ("-32603 Internal error: Bedrock is unable to process your request.", True),
        ("-32603 Internal error: We cannot process this request right now", True),
        ("API Error: 424 The system encountered an unexpected error during processing.", True),
        ("API Error: 400 ServiceUnavailableException", True),
        ("API Error: 400 Unable to process your request: the image is damaged", False),
        ("-32603 Internal error: Provider returned error {'statusCode': 400}", False),
        ("This model is unavailable for your account", False),
        ("500 Cannot read properties of undefined", False),
        ("API Error: 400 max_tokens must exceed 500", False),
        ("API Error: 500 the request exceeds the context size", False),
        ("Unable to connect to API: Self-signed certificate detected", False),
    ],
)
def test_an_outage_is_only_what_waiting_can_cure(words, is_outage):
    is_geminis = words.startswith("500 ")  # only Claude sends that code
    for data in (None, {} if is_geminis else {"errorKind": "server_error"}):
        failure = judge_error(words, data)
        backs_off = find_cure(failure.kind) is Cure.BACK_OFF
        assert backs_off == bool(failure.safe_stop_ms) == is_outage


@pytest.mark.parametrize(
    ("words", "code", "kind"),
    [
        ("stream disconnected before completion: error sending request", "other", Kind.UNREACHABLE),
        ("unexpected status 529: Overloaded", {"httpConnectionFailed": {}}, Kind.SERVER),
        ("unexpected status 404 Not Found", {"httpConnectionFailed": {}}, Kind.UNKNOWN),
    ],
)
async def test_codexs_error_takes_its_cause_from_the_text_before_it(words, code, kind):
    data = {"message": "Codex turn failed.", "codexErrorInfo": code}
    connection = Mock(is_closing=False, has_died=lambda: False, signs=ErrorSigns())
    connection.vendor = find_vendor(codex.NAME, "2.18.0")
    connection._rpc = Mock(
        send_request=AsyncMock(side_effect=RequestError(-32603, "Internal error", data))
    )
    chunk = {"sessionUpdate": "agent_message_chunk", "content": {"type": "text", "text": words}}
    connection.vendor.translate_update(
        {"_meta": {"codex": {"threadStatus": {"type": "systemError"}}}}
    )
    connection.vendor.translate_update(chunk)
    with pytest.raises(AgentError) as raised:
        await Connection.call(connection, "session/prompt")
    assert raised.value.failure.kind == kind

    connection.vendor.begin_prompt()
    connection.vendor.translate_update(chunk | {"messageId": "the model's own words"})
    assert connection.vendor.find_error_text(data) == ""


def test_a_reset_in_data_counts_before_words_but_not_for_money():
    now = datetime.now(UTC).replace(second=0, microsecond=0)

    def meter(hours, **fields):
        return {"status": "exceeded", "resetsAt": f"{now + timedelta(hours=hours):%FT%TZ}"} | fields

    def count_hours(words, data=None):
        reset_ms = judge_error(words, data, {"pools": pools}).resets_at_ms
        return reset_ms and (reset_ms / 1000 - now.timestamp()) / 3600

    pools = [
        {"poolId": "plan", "meters": [meter(2), meter(3), meter(90, status="ok"), None]},
        {"poolId": "large", "meters": [meter(50)]},
        {"poolId": "over", "meters": [meter(-1), meter(1, resetsAt=7)]},
        {"poolId": "credits", "meters": [meter(1, meterId="spend_cap")]},
    ]
    assert count_hours("You've hit your limit, resets 8am (UTC)") == 3
    assert count_hours("-32003 Quota exceeded", meter(4)) == 4
    assert count_hours("-32003 Used up", {"poolId": "large"}) == 50
    assert count_hours("Your workspace is out of credits.") == 3
    assert not count_hours("-32003 You hit your spend cap", meter(4))
    assert not count_hours("Your credit balance is too low")


@pytest.mark.parametrize(
    ("words", "data", "cause"),
    [
        ("Buy credits", {"codexErrorInfo": "usageLimitExceeded"}, "usage limit"),
        ("Quota exceeded.", {"codexErrorInfo": "usageLimitExceeded"}, "out of credit"),
        ("-32003 You hit your spend cap", {"poolId": "credits"}, "spend limit"),
        ("-32003 Quota exceeded.", None, "out of credit"),
        ("weekly limit, resets 3pm (UTC)", {"errorKind": "rate_limit"}, "weekly usage limit"),
        ("See billing", {"errorKind": "authentication_failed"}, "ANTHROPIC_API_KEY"),
        ("2.1.401 does not support this model", {"errorKind": "unknown"}, "update the adapter"),
        ("It does not support this model", {"errorKind": "model_not_found"}, "update the adapter"),
        ("The 'x' model requires a newer version of Codex.", None, "update the adapter"),
        ("5-hour limit reached, resets 3am (Asia/Kolkata)", None, "resets on"),
        ("You're out of extra usage, resets 2am (UTC)", None, "resets on"),
        ("Prompt is too long", {"errorKind": {"new": 1}}, "/compact"),
        ("You've hit your usage limit. Purchase more credits", None, "usage limit"),
    ],
)
def test_a_code_counts_before_the_wording(words, data, cause):
    assert cause in ErrorSigns().explain(words, data, "claude")[0]


@pytest.mark.parametrize(
    ("agent", "text", "is_command"),
    [
        ("codex", "/logout ", True),
        ("codex", "/logout returns 500, fix it", False),
        ("claude", " /LOGOUT\nreturns 500", False),
        ("other", "/wipe is slow", False),
        ("claude", "/wipe the cache", True),
        ("claude", "/healthz is slow", False),
        ("other", "/compact keep the plan", True),
    ],
)
def test_only_a_command_that_takes_words_runs_with_them(agent, text, is_command):
    commands = SlashCommands()
    commands.update([{"name": "wipe"}, {"name": "compact", "input": {"hint": "focus"}}, None])
    sent = commands.escape_sentence(text.encode(), agent).decode()
    assert sent.endswith(text)
    assert sent.lstrip().startswith("/") == is_command
