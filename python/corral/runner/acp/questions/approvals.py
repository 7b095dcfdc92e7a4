"""Permission requests: the question shown to a person, and the meaning of their answer."""

import asyncio
import os
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from corral.core.shapes import as_list, as_object, read_text
from corral.core.text import join_paragraphs
from corral.core.wire.attachments import Attachment
from corral.core.wire.decisions import ALWAYS, EVERY_TIME, NO, YES, split_answer
from corral.runner.acp.tools import tool_calls
from corral.runner.projects.attachments.links import make_readable
from corral.runner.replies.choices import Choice, escape, find_choice, format_choices
from corral.runner.replies.choices import make_visible as make_visible  # noqa: PLC0414  re-exported
from corral.runner.replies.markdown import close_fence, format_duration, shorten
from corral.runner.vendors.default import CommandFacts
from corral.runner.vendors.registry import VENDORS

ANSWER_MAX_BYTES = 512
UNCLEAR = "That was not a plain yes or no."
ALWAYS_REACH = (
    '"Always" also covers other people\'s requests. The agent may keep it for good, and for all '
    "its conversations, in other rooms too."
)
TOOL_HEADING = "Allow this?"
PLAN_HEADING = "Approve this plan?"
PLAN_ABOVE = "The plan is above."
EVERY_TIME_WARNING = f"**yes {EVERY_TIME}** (even if its files change)"
EVERY_TIME_OFFER = (
    f"**yes {EVERY_TIME}** (this command until this request ends, even if its files change)"
)
YES_OR_NO = (Choice("yes", "Yes", kind="allow_once"), Choice("no", "No", kind="reject_once"))
_HEADING_OF_KIND = {"execute": "Run this?", "edit": "Make this change?"}


@dataclass(slots=True, eq=False)
class Permission:
    """A request that the agent is waiting on. `allowed` is cancelled if the agent withdraws it.

    `options` are those that the person may choose. `has_advice` means that their no said more.
    """

    tool_call: dict[str, Any]
    allowed: asyncio.Future[bool]
    options: Sequence[Choice] = ()
    response: dict[str, object] = field(default_factory=lambda: build_response(None))
    has_advice: bool = False
    cwd: Path | None = None  # the agent's
    remember: Callable[[], None] | None = None  # set if the command may be allowed every time
    outlives_prompt: bool = False
    selected: Choice | None = None
    was_read: bool = False  # its chat still shows the whole plan
    known_instructions: set[str] = field(default_factory=set)  # shared by a prompt's questions
    heading: str = ""  # empty: the call's kind decides
    facts: CommandFacts = field(default_factory=CommandFacts)

    def list_instructions(self) -> set[str]:
        """Name the ways to answer that the question explains."""
        return {"words", EVERY_TIME} if self.remember else {"words"}

    def only(self, kind: str) -> Choice | None:
        """Return the option of this kind, unless there are several: those are a real choice."""
        matches = [option for option in self.options if option.kind == kind]
        return matches[0] if len(matches) == 1 else None

    def select(self, option: Choice | None) -> None:
        """Respond with an option. None denies."""
        if option is None:
            denials = [offered for offered in self.options if offered.kind == "reject_once"]
            option = denials[0] if denials else None
        self.selected = option
        self.response = build_response(option)
        self.allowed.set_result(option is not None and option.kind.startswith("allow"))

    def describe(self, left_s: float, explanation: str) -> tuple[str, list[Attachment]]:
        """Return the question as Markdown, after the agent's explanation."""
        replies = []
        if self.only("allow_once"):
            replies.append("**yes**")
        if self.only("allow_always"):
            replies.append("**always**")
        unknown = self.list_instructions() - self.known_instructions
        every_time = EVERY_TIME_OFFER if EVERY_TIME in unknown else EVERY_TIME_WARNING
        text, attached = format_question(
            self.tool_call,
            left_s,
            options=self._listed,
            replies=", ".join(replies),
            cwd=self.cwd,
            brief="words" not in unknown,
            repeated=self.was_read,
            heading=self.heading,
            every_time=every_time if self.remember else "",
            facts=self.facts,
        )
        plan = _format_plan(find_plan(self.tool_call), self.cwd).strip()
        if plan:  # Codex also writes it as a message
            explanation = "" if explanation in plan else close_fence(explanation.replace(plan, ""))
        return f"{explanation.rstrip()}\n\n{text}".lstrip("\n"), attached

    def answer(self, answer: bytes, agent: str) -> str | None:
        """Apply an answer. If it is unclear, return the sentence that says so."""
        decision = parse_decision(answer, agent)
        bare = is_bare(answer, agent)
        text = remove_mentions(answer.decode(errors="replace"), agent)
        option = find_choice(self._listed, text, by_value=False)
        is_plain_no = bare and not decision
        if is_plain_no and option and self.only("reject_once"):
            option = None  # whatever an option is called, a plain no never approves
        words = set(_split_words(answer, agent))
        says_always = words - YES == {ALWAYS} and len(answer) <= ANSWER_MAX_BYTES
        if option is None and says_always:
            option = self.only("allow_always")
            if not any(offered.kind == "allow_always" for offered in self.options):
                return '"Always" is not available for this request.'
        if option is None and decision:
            _, scope = split_answer(text)
            if scope == EVERY_TIME:
                if self.remember is None:
                    return f'"Yes {EVERY_TIME}" is not available for this request.'
                self.remember()
            option = self.only("allow_once")
        if option is None and decision is not False:
            return UNCLEAR if self.only("allow_once") else "Please choose one of the options."
        self.has_advice = option is None and not bare
        self.select(option)
        return None

    @property
    def _listed(self) -> Sequence[Choice]:
        """The options to show. A plain yes and no need no list."""
        names = {option.name for option in self.options}
        for vendor in VENDORS:
            names.difference_update(vendor.plain_options)
        words = set(" ".join(names).lower().split())
        has_plain_names = words <= {*YES, *NO, "once"}
        if self.only("allow_once") and len(self.options) <= 2 and has_plain_names:
            return ()
        return self.options


def build_response(option: Choice | None) -> dict[str, object]:
    if option is None:
        return {"outcome": {"outcome": "cancelled"}}
    return {"outcome": {"outcome": "selected", "optionId": option.value}}


def list_options(options: object) -> list[Choice]:
    """Return a request's options: first those that apply once and allow, last those that deny."""
    choices = []
    for kind in ("allow_once", "allow_always", "reject_once", "reject_always"):
        for option in map(as_object, as_list(options)):
            option_id = option.get("optionId")
            if option.get("kind") == kind and isinstance(option_id, str):
                choices.append(Choice(option_id, str(option.get("name") or option_id), kind=kind))
    return choices


def parse_decision(answer: bytes, agent: str) -> bool | None:
    """Return True to approve, False to deny, None if unclear.

    Only a bare yes approves. "Yes, but not in /etc" sets a condition that nobody would enforce.
    """
    words = _split_words(answer, agent)
    if words and words[0] in NO:
        return False
    return True if is_bare(answer, agent) else None


def is_bare(answer: bytes, agent: str) -> bool:
    """Whether the answer is a yes or a no and says nothing else."""
    words = set(_split_words(answer, agent))
    if not words or len(answer) > ANSWER_MAX_BYTES:
        return False
    return words <= YES or words <= NO


def remove_mentions(text: str, agent: str) -> str:
    """Drop mentions of the agent. "@bob ok" is meant for somebody else."""
    name = re.escape(agent)
    mention = rf"(?<!\S)@([\w.-]*[._-])?{name}(:\S*|,)?(?!\S)|\A{name}[:,]?\s"
    return re.sub(mention, "", text.strip(), flags=re.IGNORECASE).strip()


def _split_words(answer: bytes, agent: str) -> list[str]:
    text = remove_mentions(answer[:ANSWER_MAX_BYTES].decode(errors="replace"), agent)
    return split_answer(text)[0]


def format_question(
    tool_call: Mapping[str, Any],
    left_s: float,
    options: Sequence[Choice] = (),
    replies: str = "**yes**",
    cwd: Path | None = None,
    *,
    brief: bool = False,
    repeated: bool = False,
    heading: str = "",
    every_time: str = "",
    facts: CommandFacts | None = None,
) -> tuple[str, list[Attachment]]:
    """Return the question as Markdown, with the whole request attached if it is too long."""
    plan = find_plan(tool_call)
    shown_plan, attached = shorten(_format_plan(plan, cwd), "plan.md")
    if plan and repeated:
        shown_plan = PLAN_ABOVE
        attached = []
    if plan:
        tool_call = _remove_plan(tool_call, plan)
    details = ""
    if tool_call or not heading:  # a question of the runner's own may be about no call
        details, whole = tool_calls.describe(tool_call, cwd)
        attached += whole
    facts = facts or CommandFacts()
    heading = heading or _choose_heading(tool_call, has_plan=bool(plan))
    paragraphs = [shown_plan, f"{heading} {facts.warning}".rstrip(), details]
    paragraphs.append(tool_calls.describe_folder(facts.folder, cwd))
    if reason := escape(facts.reason):
        paragraphs.append(f"Reason: {reason}")
    paragraphs.append(format_choices(options))
    if "always" in replies or any(option.kind == "allow_always" for option in options):
        paragraphs.append(ALWAYS_REACH)
    answers = [*replies.split(", "), "**no**", "a listed option" if options else "", every_time]
    expiry = "" if brief else f" Expires in {format_duration(left_s)}."
    paragraphs.append(f"Reply {_join_alternatives(answers)}.{expiry}")
    return join_paragraphs(*paragraphs), attached


def _remove_plan(tool_call: Mapping[str, Any], plan: str) -> dict[str, Any]:
    """Return the call without its plan, which the question shows as Markdown."""
    arguments = as_object(tool_call.get("rawInput"))
    content = as_list(tool_call.get("content"))
    return {
        **tool_call,
        "rawInput": {key: value for key, value in arguments.items() if key != "plan"},
        "content": [item for item in content if read_text(item) != plan],
    }


def _choose_heading(tool_call: Mapping[str, Any], *, has_plan: bool) -> str:
    if has_plan:
        return PLAN_HEADING
    return _HEADING_OF_KIND.get(str(tool_call.get("kind")), TOOL_HEADING)


def _join_alternatives(answers: Sequence[str]) -> str:
    *others, last = filter(None, answers)
    if len(others) > 1:
        return f"{', '.join(others)}, or {last}"
    return " or ".join([*others, last])


def _format_plan(plan: str, cwd: Path | None) -> str:
    return make_readable(plan, [cwd, Path(os.path.realpath(cwd))] if cwd else [])


def find_plan(tool_call: Mapping[str, Any]) -> str:
    plan = as_object(tool_call.get("rawInput")).get("plan")
    if isinstance(plan, str):
        return plan
    if tool_call.get("kind") == "switch_mode":
        for item in as_list(tool_call.get("content")):
            if text := read_text(item):
                return text
    return ""
