"""The wording of Corral's comments. No I/O.

Each line of an agent's text becomes a code span in a block quote. In a code span, no forge finds a
mention, a reference, a link, an image or HTML. And no line begins with the agent's words, as a
quick action or a bot's command would have to.
"""

import re
from typing import Final

from corral.core.text import fit_code_span, join_paragraphs, printable
from corral.core.wire.issue_comments import Content, NextStep
from corral.runner.forge.reading.quoting import redact
from corral.runner.forge.routes import ForgeRoute

# Bots also search the raw text for `@name`, `#12` and `/command`. A path is no command.
_TRIGGER: Final = re.compile(r"@|[#!](?=\d)|(?<![\w/.:~])/(?=[\w-]++(?!/|\.\w))")
_WORD_JOINER: Final = "\u2060"  # it has no width
_WITH_LABEL: Final = "somebody who may write the repository can {steps} add the label {label} anew."
_ANSWER: Final = "The next task does not see this question, so quote it."


def format_issue_comment(route: ForgeRoute, content: Content, label: str) -> str:
    """Return an issue's comment, without its mark. `label` is the project's `issue_label`."""
    state = f"**Corral:** {content.state}"
    if content.pull_number:
        reference = "merge request !" if route["kind"] == "gitlab" else "pull request #"
        state += f" See {reference}{content.pull_number}."
    next_step = _describe_next_step(content.next_step, label if content.takes_label else "")
    return join_paragraphs(state, quote_inertly(route, content.line), next_step)


def format_pull_reply(route: ForgeRoute, text: str) -> str:
    """Return a follow-up turn's comment, without its mark."""
    return join_paragraphs("**Corral:** The agent replies:", quote_inertly(route, text))


def quote_inertly(route: ForgeRoute, text: str) -> str:
    """Return an agent's text as a block quote that has no secrets and no effect."""
    lines = redact(route, text).strip().splitlines()
    return "  \n".join(f"> {_format_span(line)}" if line.strip() else ">" for line in lines)


def _format_span(text: str) -> str:
    line = fit_code_span(printable(text.expandtabs(4).rstrip()))
    return f"`{_TRIGGER.sub(rf'\g<0>{_WORD_JOINER}', line)}`"


def _describe_next_step(step: NextStep, label: str) -> str:
    if step is NextStep.NONE:
        return ""
    steps = "answer here, and then" if step is NextStep.ANSWER else "add details here, and then"
    way = f"{steps} ask whoever handed this issue over to hand it over again."
    if label:
        way = _WITH_LABEL.format(steps=steps, label=_format_span(label))
    return f"To go on, {way} {_ANSWER}" if step is NextStep.ANSWER else f"To go on, {way}"
