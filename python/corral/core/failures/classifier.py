"""Turn a model's error into a kind of failure. No I/O."""

import re
from typing import Final

from corral.core.failures.kinds import Kind

SEARCHED_MAX_CHARS: Final = 4096
LONG_CONTEXT: Final = r"required for (long|\dM) context|long context beta is not"
# Claude names a spend limit also if it only keeps extra usage from bridging a used-up window.
SPEND_CAP: Final = (
    r"((hit|reached|exceeded) [^.·]{0,40}(spend(ing)?.(cap|limit)|group budget)"
    r"|spend(ing)?.(cap|limit).(is |was |has been )?(exceeded|reached)"
    r"|specified (workspace )?API usage limit|org.s monthly usage limit|billing.hard.limit"
    r"|budget.(has been )?exceeded)(?!.*your [\w -]{1,20} limit resets)"
)
NOT_IN_PLAN: Final = (
    r"to use codex with your|usage.not.included|seat type does(n.t| not) include"
    r"|requires (usage credits|extra usage)|usage allocation has been disabled"
    r"|usage limit is set to \$0|(disabled|paused) for your org|\blimit: 0(?![\w.])"
    r"|(not (available|included)|unavailable) (for|in|on|with) your.{0,20}(plan|account|tier)"
    r"|plan does(n.t| not) (yet )?(include|support)|requires an? .{1,20} (plan|subscription)"
    r"|does(n.t| not) have access to (this |the )?model"
)
# A rate limit can advertise a better plan too, but then offers more of something or names a wait.
_NEEDS_OTHER_PLAN: Final = (
    r"^(?!.*(higher|more|increased|unlimited) (\w+ ){0,2}(limit|quota|usage|request|token))"
    r"(?!.*(try again|retry) (in|after) \d)"
    r".*((available|included|exclusive|restricted|reserved)( only)? (for|in|on|to|with) "
    r"[^.]{0,50}\b(plans?\b|tiers?\b|subscri)|upgrade[^.]{0,40} to (use|access|unlock))"
)
_OTHER_ACCOUNT: Final = (
    r"invalid.encrypted.content|or account encrypted"
    r"|encrypted.content.{0,200}(could not be|did not match|organi[sz]ation)"
)
_CERTIFICATE: Final = (
    r"certificate.{0,30}(invalid|expired|verif|trust|mismatch|not yet valid)|cert_has_expired"
    r"|(self.signed|peer|issuer|first|untrusted).cert"
)
_POLICY: Final = r"cyber.?(policy|security)|content.(filter|policy)|violat.{0,20}usage polic"
_USAGE_LIMIT: Final = (
    r"hit your(?! rate).{0,20} limit|usage.?limit.?(reached|exceeded)"
    r"|(limit reached|out of extra usage)\W{1,4}resets|quota will reset after"
)
# Google words its limit per minute like OpenAI's empty account, but then speaks of a retry.
_NO_CREDIT: Final = (
    r"insufficient.(quota|credit|funds|balance)|credit balance|out of (credit|(extra )?usage)"
    r"|credits are depleted|exceeded your current quota(?!.*(retry|rate-limits))"
)
_LONG_QUOTA: Final = r"((daily|monthly) (quota|limit)|per.?day)(?!.*(try again in|wait (for )?\d))"
_RATE_LIMIT: Final = r"rate.?limit|too.many.requests|slow.down|resource.exhausted|retry in \d"
# Bedrock's words for its limit per minute, which can come with the status 400.
_THROTTLED: Final = r"throttl(ed|ing)|too.many.tokens.{0,40}(wait|per.min)|rate exceeded"
_TOO_LONG: Final = (
    r"context.?(length|window|size|limit|overflow|exceeded|is full|shift)|exceed.{0,30}context"
    r"|(prompt|input|message|request|conversation|context).{0,30}(?<!took )(?<!taking )(?<!name )"
    r"too.(long|large)|too.many.tokens|n_ctx|max(imum)?.(model|prompt|sequence).len"
    r"|maximum number of tokens|token limit|reduce the length|max_new_tokens"
)
_LOGIN: Final = r"api.?key|authenticat|unauthori[sz]ed|token.{0,12}(expired|revoked)|/login|\b401\b"
_NO_MODEL: Final = (
    r"model.{0,120}(not.(found|exist)|no longer available)|model.{0,60}not.supported"
    r"|(unknown|invalid|unsupported|no such|not a valid).model|no models? loaded"
    r"|no endpoints found|requested entity was not found"
)
# "Internal error" alone is JSON-RPC's name for any error of an agent.
_SERVER: Final = (
    r"overloaded|unavailable|bad.gateway|high.(demand|load|traffic)|\b(50[0234]|529)\b"
    r"|(server|provider|upstream).((had|returned|encountered).(an.)?)?error|internal.?server"
    r"|internal error (encountered|(has )?occurred)|error (occurred while|during) processing"
    r"|(gateway|request|upstream|model).?time.?out|deadline.(exceeded|expired)|no healthy upstream"
    r"|(at|over|no|insufficient).capacity|(server|service|model)s?.(is |are )?(too )?busy"
    r"|model.?(is )?not.?ready|try (your request )?again (later|shortly)"
    r"|(unable to|cannot|could not) process (your|the|this) request"
)
_BEDROCK_OUTAGE: Final = r"(ServiceUnavailable|InternalServer|ModelTimeout)Exception"
# A "disposed" connection is an adapter's pipe to its own program.
_UNREACHABLE: Final = (
    r"econn|enotfound|fetch.failed|connect(?!ion (is|got) disposed)|timed.?out|eai_again"
    r"|e(host|net)unreach|network is unreachable|no route to host"
    r"|socket.(hang|closed)|other side closed|network.error|error sending request"
)
# Without a status, these words mark an error that only sounds like an outage.
_LASTING: Final = (
    r"certificate|invalid.(request|prompt|url)|permission.(denied|error)"
    r"|unavailable (for|in|on) your"
)
_STATUS: Final = r"(?:^|\b(?:status(?:.?code)?|error|http|code|rejected)\W{1,4})([45]\d\d)\b"

_ANY: Final = range(1000)
_VAGUE: Final = (0, 500)  # none, or the one in which proxies wrap other errors
_LIMITED: Final = (*_VAGUE, 429)
_REFUSED: Final = range(501)
_NOT_BUSY: Final = frozenset(_ANY) - {408, 503, 504, 529}
# The statuses, a pattern for the code followed by the text, and the kind. The first match wins.
# Much that waiting cannot cure arrives as a 429 or 502, or with another failure's code.
_RULES: Final = (
    (_ANY, _OTHER_ACCOUNT, Kind.OTHER_ACCOUNT),
    (_ANY, r"does not support this model|requires a newer version|version.too.old", Kind.OUTDATED),
    (_ANY, r"^thread_active_writer|has an active writer", Kind.SESSION_IN_USE),
    (_ANY, r"(session|thread).{0,60}(is|already) (in use|locked|open else)", Kind.SESSION_IN_USE),
    (_ANY, LONG_CONTEXT, Kind.LONG_CONTEXT),
    (_ANY, r"enforced.spend.limit|monthly (api )?usage threshold", Kind.TIER_CAP),
    (_ANY, SPEND_CAP, Kind.SPEND_CAP),
    (_ANY, NOT_IN_PLAN, Kind.NOT_IN_PLAN),
    (_REFUSED, _NEEDS_OTHER_PLAN, Kind.NOT_IN_PLAN),
    (_ANY, r"organi[sz]ation (must be|is not) verified", Kind.UNVERIFIED),
    (_ANY, r"request too large.{0,200}tokens per min", Kind.TOO_MANY_TOKENS),
    ((429,), r"request too large", Kind.TOO_MANY_TOKENS),
    (_ANY, r"(request|entity|payload).too.large|exceeds the maximum size", Kind.TOO_MANY_BYTES),
    ((413,), "", Kind.TOO_MANY_BYTES),
    (_ANY, _CERTIFICATE, Kind.CERTIFICATE),
    (_REFUSED, _POLICY, Kind.POLICY),
    ((400, 403), r"moderation|flagged", Kind.POLICY),
    (_ANY, r"^authentication_failed", Kind.LOGIN),
    (_ANY, r"^billing_error", Kind.CREDIT),
    (_ANY, r"^model_not_found", Kind.MODEL),
    (_ANY, r"^max_output_tokens(?!.*context window)", Kind.OUTPUT_LIMIT),
    ((401,), "", Kind.LOGIN),
    ((402,), "", Kind.CREDIT),
    (_ANY, _NO_CREDIT, Kind.CREDIT),
    (_ANY, r"usageLimitExceeded.*quota exceeded", Kind.CREDIT),  # Codex has one code for both
    (_LIMITED, _USAGE_LIMIT, Kind.UNDATED_LIMIT),
    (_LIMITED, _LONG_QUOTA, Kind.QUOTA),
    (_LIMITED, _RATE_LIMIT, Kind.RATE_LIMIT),
    ((*_LIMITED, 400), _THROTTLED, Kind.RATE_LIMIT),
    (_REFUSED, r"credit|billing|payment.required", Kind.CREDIT),
    ((429,), "", Kind.RATE_LIMIT),
    (_ANY, r"output.token.(maximum|limit)|reason: max.(output.)?tokens", Kind.OUTPUT_LIMIT),
    (_NOT_BUSY, _TOO_LONG, Kind.TOO_LONG),
    (_VAGUE, r"[ (\[]429[ )\]]|quota.{0,120}per.?minute", Kind.RATE_LIMIT),
    (_REFUSED, r"(rate|usage|your).?limit|(?<!disk )quota", Kind.QUOTA),
    (_ANY, r"(invalid|incorrect).api.?key|api.?key.{0,9}(invalid|not valid)", Kind.LOGIN),
    ((403,), r"token.{0,12}(expired|revoked)|/login", Kind.LOGIN),
    ((403,), "", Kind.FORBIDDEN),
    (_REFUSED, _LOGIN, Kind.LOGIN),
    (_ANY, _NO_MODEL, Kind.MODEL),
    ((501, 505, 511), "", Kind.UNKNOWN),
    ((408, *range(500, 600)), "", Kind.SERVER),
    ((400,), _BEDROCK_OUTAGE, Kind.SERVER),
    ((0,), _LASTING, Kind.UNKNOWN),
    ((0, 424), _SERVER, Kind.SERVER),  # Bedrock's status for a failure of the model's own server
    ((0,), _UNREACHABLE, Kind.UNREACHABLE),
)


def classify_error(status: int, code: str, text: str) -> Kind:
    """`status` is the HTTP status, or 0. `code` is the provider's or the agent's, or empty."""
    searched = " ".join([code, *text[:SEARCHED_MAX_CHARS].split()])
    for statuses, pattern, kind in _RULES:
        if status in statuses and re.search(pattern, searched, re.IGNORECASE):
            return kind
    return Kind.UNKNOWN


def classify_text(code: str, text: str, seen_status: int = 0) -> Kind:
    """Classify an agent's error. The key proxy's `seen_status` overrides one in the text."""
    # Gemini CLI gives the JSON-RPC code 500 to any error without a status.
    words = text[:SEARCHED_MAX_CHARS].removeprefix("500 ")
    found = re.search(_STATUS, words, re.IGNORECASE)
    written_status = int(found[1]) if found else 0
    return classify_error(seen_status or written_status, code, words)


def ends_with_window(kind: Kind, text: str) -> bool:
    """Whether the reset of a used-up window cures it. Credits only bridge the time until then."""
    if kind is Kind.CREDIT:
        return not re.search(r"(?i)billing|credit balance|insufficient|payment", text)
    return kind in (Kind.RATE_LIMIT, Kind.UNDATED_LIMIT, Kind.QUOTA)
