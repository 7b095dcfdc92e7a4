"""Decide whether a message answers an agent's open question. No I/O.

A tool runs only on an answer that points at its question, and only the asker answers.

| the asker's message | counts |
| --- | --- |
| replies or reacts to the question, or has its code | yes |
| replies to any other message | never |
| replies to nothing | if all of the following hold |

- It is their only open question, and its origin needs no reply (`OriginRules.needs_reply`).
- The message is outside threads, or in the question's.
- It mentions the agent, or nobody else has written there since the question.
- It is an explicit yes, a no or a choice. Free text counts unless the question asks for a tool.
- After a request's first question, a yes or choice comes at least `GAP_MIN_S` after the question.
- A yes or choice comes within `GAP_MAX_S`, and before the agent posts anything but the request's
  own hints and progress.

A yes that does not count gets a hint. It never becomes a prompt, which an agent could take as
approval. But a yes to an ended turn is an ordinary message if every question needs a reply.
The ledger and the worker also refuse an answer that was written before its question.
A reply or reaction to the question cannot have been, whatever the clocks say.
"""

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from corral.bridge import ids
from corral.bridge.chat import keywords
from corral.bridge.incoming import Mention
from corral.core.wire.decisions import ALWAYS, NO, YES, split_answer, split_words

GAP_MIN_S: Final = 2.0  # a second "yes" for one question must not approve the next
GAP_MAX_S: Final = 600.0
CHOICES_MAX: Final = 256
CHOICE_MAX_CHARS: Final = 600
QUESTION_MAX_CHARS: Final = 256_000  # searched for options; ten times what a room is shown

_FENCED: Final = re.compile(r"^ {0,3}(`{3,}|~{3,}).*?(?:^ {0,3}\1|\Z)", re.MULTILINE | re.DOTALL)
_LIST_ITEM: Final = re.compile(r"^ {0,3}(?:(\d{1,4})[.)]|[-*+]) +(.+)", re.MULTILINE)
_APPROVING_WORDS: Final = YES | {ALWAYS}
_APPROVING_MARK: Final = "+"


class Wording(Enum):
    YES = auto()  # an explicit yes, or a choice
    NO = auto()
    VAGUE = auto()  # it may mean yes, or only acknowledge something: "ok"
    QUALIFIED = auto()  # a yes that goes on: "yes, but not in /etc"
    ADVICE = auto()  # a no that goes on: "no, use ls"
    TEXT = auto()


# These may be prompts, if they answer nothing.
REQUESTS: Final = frozenset({Wording.TEXT, Wording.ADVICE})


@dataclass(frozen=True, slots=True, kw_only=True)
class Question:
    """A question that waits for an answer."""

    job_id: str
    asker: str
    ghost: str
    number: int = 1  # among its request's questions
    event_id: str | None = None  # None until its post is recorded
    our_id: str | None = None  # in its event's content
    threads: Collection[str] = ()  # the events whose threads belong to its request
    age_s: float | None = None
    is_approval: bool = False
    needs_reply: bool = False
    choices: Collection[str] = ()  # from `digest_choices`
    overtaken: bool = False  # its agent has posted something else since

    @property
    def code(self) -> str:
        return ids.answer_code(self.job_id, self.number)

    @property
    def is_from_future(self) -> bool:
        """Whether the clock was set back since it was asked, so that no time can be compared."""
        return self.age_s is not None and self.age_s < 0


@dataclass(frozen=True, slots=True)
class Answered:
    question: Question
    text: str  # without the code


@dataclass(frozen=True, slots=True)
class Unclear:
    """The message looks like an answer and is none. Its sender gets a hint."""


def judge_message(message: Mention, questions: Sequence[Question]) -> Answered | Unclear | None:
    """`questions` are all that are open in the room. None: the message is an ordinary one."""
    own = [question for question in questions if question.asker == message.sender]
    addressed = [question for question in own if question.ghost == message.ghost]
    for question in addressed:
        text = _read_pointed_answer(message, question)
        if text is not None:
            return Answered(question, text)
    if message.follows_ended_turn:
        addressed = [question for question in addressed if not question.needs_reply]
    wordings = {question.job_id: classify(message.text, question.choices) for question in addressed}
    if implied := _find_implied_question(message, addressed):
        verdict = _judge_implied(message, implied, wordings[implied.job_id], len(own))
        if verdict is not None:
            return verdict
    decisions = set(wordings.values()) - REQUESTS
    return Unclear() if decisions else None


def _read_pointed_answer(message: Mention, question: Question) -> str | None:
    """Return the answer, without its code, if the message points at the question. Else None."""
    if message.reply_to is None:
        return keywords.remove_code(message.text, question.code)
    if not _is_reply(message, question):
        return None
    return keywords.remove_code(message.text, question.code) or message.text


def _is_reply(message: Mention, question: Question) -> bool:
    if message.reply_to is None:
        return False
    # A person can reply between the question's send and its commit.
    is_unrecorded = question.our_id is not None and message.quoted_id == question.our_id
    return is_unrecorded or message.reply_to == question.event_id


def has_seen(message: Mention, question: Question) -> bool:
    """Whether the message itself shows that its sender has seen the question.

    Two questions can have the same code, so a code counts only if the times cannot decide.
    """
    if _is_reply(message, question):
        return True
    return question.is_from_future and _read_pointed_answer(message, question) is not None


def _find_implied_question(message: Mention, questions: Sequence[Question]) -> Question | None:
    """Return the only question that a message without a reply can be meant for."""
    if message.reply_to is not None:
        return None
    nearby = [question for question in questions if not question.needs_reply]
    if message.thread_root is not None:
        nearby = [question for question in nearby if message.thread_root in question.threads]
    return nearby[0] if len(nearby) == 1 else None


def _judge_implied(
    message: Mention, question: Question, wording: Wording, open_count: int
) -> Answered | Unclear | None:
    """Judge a message that points at no question. `open_count` counts its sender's questions.

    None: it is free text, which cannot answer an approval.
    """
    if wording is Wording.TEXT and question.is_approval:
        return None
    if message.needs_mention or wording is Wording.VAGUE:
        return Unclear()
    if wording is Wording.TEXT:
        return Answered(question, message.text)
    if open_count > 1 or question.is_from_future:
        return Unclear()
    if wording is Wording.QUALIFIED and question.is_approval:
        return Unclear()
    if wording in (Wording.YES, Wording.QUALIFIED) and _is_mistimed(message, question):
        return Unclear()
    return Answered(question, message.text)


def _is_mistimed(message: Mention, question: Question) -> bool:
    """Whether a yes without a reply comes too late, or too soon, to be meant for the question."""
    if question.age_s is None:
        return False
    gap_s = question.age_s - (message.age_s or 0.0)
    if question.overtaken or gap_s > GAP_MAX_S:
        return True
    if question.event_id is None or message.age_s is None:
        return False
    # One that was written before the question is refused as stale.
    return gap_s >= 0 and is_too_soon(Wording.YES, question.number, gap_s)


def judge_consent(answer: Answered) -> bool | None:
    """Return whether an answer lets the work go on, or None if the agent will ask again.

    An option counts as a no unless it is known to approve.
    """
    choices = answer.question.choices
    words, _ = split_answer(answer.text[:CHOICE_MAX_CHARS])
    if not answer.question.is_approval:
        return True
    if not words:
        return None
    if words[0] in NO:
        return False
    is_marked = any(_APPROVING_MARK + digest in choices for digest in _digest_name(answer.text))
    if is_marked or set(words) <= _APPROVING_WORDS:
        return True
    if keywords.is_number(words[0]) or names_choice(answer.text, choices):
        return False
    return None


def is_too_soon(wording: Wording, number: int, gap_s: float) -> bool:
    """Whether a message without a reply may be a repeated answer to the question before."""
    return wording in (Wording.YES, Wording.QUALIFIED) and number > 1 and gap_s < GAP_MIN_S


def classify(text: str, choices: Collection[str]) -> Wording:
    """An option that is called "OK" is no more explicit than that word."""
    if keywords.is_vague_yes(text):
        return Wording.VAGUE
    if keywords.is_no(text):
        return Wording.NO
    if keywords.is_number(text):  # without options, it may be an amount
        return Wording.YES if choices else Wording.TEXT
    if keywords.is_decision(text) or names_choice(text, choices):
        return Wording.YES
    if keywords.begins_with_yes(text):
        return Wording.QUALIFIED
    return Wording.ADVICE if keywords.begins_with_no(text) else Wording.TEXT


def digest_choices(question: str) -> list[str]:
    """Return digests of the options that a question lists, so that the ledger keeps no text.

    An option that approves also has marked digests of its name and number. The runner lists such
    an option first.
    """
    names = []
    approves: dict[str, bool] = {}
    prose = _FENCED.sub("", question[:QUESTION_MAX_CHARS])
    for number, label in _LIST_ITEM.findall(prose)[-CHOICES_MAX:]:
        names += [label, label.partition(":")[0]]
        words = split_words(label)
        begins_with_yes = bool(words) and words[0] in _APPROVING_WORDS
        is_yes = number == "1" or begins_with_yes
        approves[number] = is_yes
        approves[label] = is_yes
    # Only a name's first digest is stored: it is the keyed one, if there is a key.
    digests: set[str] = set()
    for name in names:
        digests.update(_digest_name(name)[:1])
    for name, is_yes in approves.items():
        if is_yes:
            digests.update(_APPROVING_MARK + digest for digest in _digest_name(name)[:1])
    return sorted(digests)


def names_choice(text: str, choices: Collection[str]) -> bool:
    return bool(choices) and any(digest in choices for digest in _digest_name(text))


def _digest_name(name: str) -> list[str]:
    """Return the digests that may be stored for an option's name, preferred one first."""
    words = split_words(re.sub(r"[\\`'\"]", "", name[:CHOICE_MAX_CHARS]))
    if not words:
        return []
    digests = ids.fingerprints(
        "choice", source_event="", sender="", generation=0, text=" ".join(words)
    )
    return [digest[:8].hex() for digest in digests]
