"""`!retry`: read a request from its room again, because the ledger keeps no content."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from corral.bridge import commands, keywords
from corral.bridge.incoming import Mention
from corral.bridge.intake import events, mentions
from corral.bridge.intake.facts import Batch, Facts
from corral.bridge.intake.visibility import Reader
from corral.bridge.matrix.fields import as_dict


async def read_messages(batch: Batch, command: Mention, job: Any, asked_ms: int) -> list[Facts]:
    """Return the job's messages as they are now. If one is missing, none: never run a part."""
    asker = replace(command, ghost=job["ghost"], room_id=job["room_id"])
    reader = Reader(batch.lookups, asker, asked_ms, False)
    found = []
    for event_id in job["events"]:
        original = await reader.fetch(event_id)
        relation = as_dict(original, "content", "m.relates_to")
        content = await reader.read(original) | {"m.relates_to": relation}
        if original.get("sender") != asker.sender or events.why_ignored(original, content):
            return []
        current = original | {"content": content, "room_id": job["room_id"]}
        message = events.parse_message(current, asker.position)
        _, text = keywords.split_new(mentions.find(content, message.body, batch.ghosts).text)
        named = commands.find_command(text)
        if (named and not named.for_agent) or keywords.is_stop(text):
            return []  # it was edited into a command
        facts = await batch.gather_facts(current, message, text, asker.ghost)
        found.append(replace(facts, age_s=0.0))  # only the command can be too old
    return found


def join_requests(command: Mention, parts: Sequence[Mention], job_id: str) -> Mention:
    """Return the command as a request with the text and files of all parts."""
    return replace(
        command,
        ghost=parts[0].ghost,
        text="\n\n".join(replace(part, history="").prompt for part in parts),
        history=parts[0].history,
        attachments=tuple(file for part in parts for file in part.attachments),
        context_key=parts[0].context_key,
        retry_of=job_id,
    )
