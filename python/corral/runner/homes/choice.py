"""Decide which home a conversation gets. No I/O."""

import os
import re
from typing import Final

from corral.core.ids import hex_id
from corral.core.wire.chats import digest_user
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.protocol.names import OWNER_HOME
from corral.runner.sandbox.confinement import HomesPlan

OWNER: Final = OWNER_HOME
PERSON: Final = "person"
ROOM: Final = "room"
WEBHOOK: Final = "webhook"
CONVERSATION: Final = "conversation"
NAME: Final = re.compile(rf"{OWNER}|({PERSON}|{ROOM}|{WEBHOOK}|{CONVERSATION})-[0-9a-f]+")


def choose_home(plan: HomesPlan, request: PrepareRequest, stored: str, inherited: str) -> str:
    """A `stored` choice stands, unless it is a person's and somebody else has come.

    `inherited` is the home of a group whose conversation this one replaces, with its clone.
    """
    if stored and not is_personal(stored):
        return stored
    if os.fsdecode(request.channel or b"") in plan.owner_channels:
        return OWNER
    chat = request.origin
    if chat.webhook:
        return _name_home(WEBHOOK, chat.client, chat.webhook)
    if inherited:
        return inherited
    people = set(chat.people).difference(map(digest_user, plan.agents))
    if chat.room and len(people) == 1:
        (person,) = people
        home = _name_personal_home(plan, chat.client, person)
        if stored in ("", home) and (chat.unprompted or person == _digest_sender(request)):
            return home
    if chat.room:
        return _name_home(ROOM, chat.client, chat.room)
    if stored and (chat.unprompted or _is_senders(stored, plan, request)):
        return stored
    return _name_home(CONVERSATION, request.session)


def is_personal(name: str) -> bool:
    return name.startswith((OWNER, PERSON))


def _is_senders(name: str, plan: HomesPlan, request: PrepareRequest) -> bool:
    """The request may name no client, but only one client can reach a conversation."""
    sender = _digest_sender(request)
    return sender == digest_user(plan.owner) if name == OWNER else name.endswith(sender)


def _digest_sender(request: PrepareRequest) -> str:
    return digest_user((request.sender or b"").decode(errors="replace"))


def _name_personal_home(plan: HomesPlan, client: str, person: str) -> str:
    if plan.owner and client == plan.client and person == digest_user(plan.owner):
        return OWNER
    return _name_home(PERSON, client) + person


def _name_home(kind: str, *parts: str) -> str:
    return f"{kind}-{hex_id('cowboy/home/1', *parts, length=16)}"
