"""Patterns for the model errors that look like a rate limit, but that waiting does not cure.

Search with `re.IGNORECASE`. The chat agent imports this module, so it needs no other package.
"""

from typing import Final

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
)
