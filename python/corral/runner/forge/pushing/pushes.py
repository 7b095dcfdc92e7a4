"""Read the commands of a push and its report, and decide whether it may go to the server.

gitprotocol-pack(5) has the format.
"""

import contextlib
import re
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from corral.runner.forge.routes import owns_branch

HEADS: Final = "refs/heads/"
FLUSH: Final = b"0000"
COMMANDS_MAX_BYTES: Final = 1024 * 1024
BRANCHES_MAX: Final = 20
UNPARSED: Final = "this push cannot be parsed"
_ID: Final = "(?:[0-9a-f]{40}|[0-9a-f]{64})"
_COMMAND: Final = re.compile(rf"({_ID}) ({_ID}) ([^\0- ]{{1,4096}})")
_SHALLOW: Final = re.compile(f"shallow {_ID}")
_CAPABILITY: Final = re.compile(
    r"report-status(-v2)?|side-band-64k|quiet|atomic|ofs-delta|delete-refs"
    r"|(agent|object-format|session-id)=[!-~]+"
)

Reader = Callable[[int], Awaitable[bytes]]  # reads that many bytes, or fewer at the request's end


@dataclass
class Push:
    """A push that is being read: the commands of a request to git-receive-pack.

    `received` has all bytes that were read so far, so that the request can be forwarded unchanged.
    """

    received: bytearray = field(default_factory=bytearray)
    pack_start: int = 0  # an offset in `received`
    commits: dict[str, str] = field(default_factory=dict)  # each ref's new one; zeros delete it
    replaced: dict[str, str] = field(default_factory=dict)  # each existing ref's old commit
    capabilities: list[str] = field(default_factory=list)
    is_parsed: bool = True

    @property
    def is_probe(self) -> bool:
        """Whether this is the empty request with which git tries its login before a large push."""
        return self.is_parsed and self.received == FLUSH

    @property
    def has_bands(self) -> bool:
        """Whether git expects the report wrapped in side-band packets."""
        return "side-band-64k" in self.capabilities

    async def read_pack(self, read: Reader, max_bytes: int) -> bytes:
        """Return the start of the pack, and read as much of it as is still missing."""
        end = self.pack_start + max_bytes
        if len(self.received) < end:
            self.received += await read(end - len(self.received))
        return bytes(self.received[self.pack_start : end])

    def add_line(self, line: str) -> None:
        """Parse one command. One that is malformed, or repeats a ref, clears `is_parsed`."""
        if _SHALLOW.fullmatch(line):
            return
        text, has_capabilities, capabilities = line.partition("\0")
        if has_capabilities and not (self.commits or self.capabilities):
            self.capabilities = [word for word in capabilities.split(" ") if word]
            line = text
        command = _COMMAND.fullmatch(line)
        if command is None or command[3] in self.commits:
            self.is_parsed = False
            return
        old, new, ref = command.groups()
        self.commits[ref] = new
        if old.strip("0"):
            self.replaced[ref] = old


async def read_push(read: Reader) -> Push:
    """Read which refs a `git push` request updates, up to the first bytes of its pack.

    `read` returns more bytes of the request.
    """
    push = Push()
    try:
        while (prefix := await read(4)) != FLUSH:
            line = await read(_parse_size(prefix))
            push.received += prefix + line
            push.add_line(line.decode(errors="surrogateescape").removesuffix("\n"))
            if len(push.received) > COMMANDS_MAX_BYTES:
                push.is_parsed = False
                break
    except ValueError:
        push.is_parsed = False
    signature = await read(4)
    push.pack_start = len(push.received) + len(FLUSH)
    push.received += FLUSH + signature
    if signature not in (b"PACK", b""):
        push.is_parsed = False
    return push


def find_objection(stems: Sequence[str], push: Push) -> str:
    """Return why a conversation may not make this push, or nothing if it may.

    `stems` are the branches `corral/ID` that it may push, each also with a suffix. The first is the
    conversation's own.
    """
    if "push-options" in push.capabilities:  # with which GitLab can merge
        return "push options are not allowed"
    has_known_capabilities = all(map(_CAPABILITY.fullmatch, push.capabilities))
    if not (push.is_parsed and push.commits and has_known_capabilities):
        return UNPARSED
    for ref in push.commits:
        if not (ref.startswith(HEADS) and owns_branch(stems, ref.removeprefix(HEADS))):
            return _explain_rights(stems, ref)
    if len(push.commits) > BRANCHES_MAX:
        return f"one push may have at most {BRANCHES_MAX} branches"
    return ""


def format_refusal(push: Push, reason: str) -> bytes:
    """Return the response in git's protocol that rejects each ref of a push, with the reason.

    Git would hide the body of an HTTP error.
    """
    lines = ["unpack ok", *(f"ng {ref} Corral: {reason}" for ref in push.commits)]
    packets = [_frame(f"{line}\n".encode(errors="surrogateescape")) for line in lines]
    if push.has_bands:
        packets = [_frame(b"\1" + packet) for packet in (*packets, FLUSH)]
    return b"".join(packets) + FLUSH


def parse_report(push: Push, response: bytes) -> dict[str, bool]:
    """Return whether the server has accepted each ref that its response to a push names."""
    if push.has_bands:  # band 1 has the report, and the others the output of the server's hooks
        response = b"".join(data[1:] for data in _split_packets(response) if data.startswith(b"\1"))
    accepted = {}
    for line in _split_packets(response):
        match line.decode(errors="replace").removesuffix("\n").split(" "):
            case ["ok" | "ng" as verdict, ref, *_] if ref in push.commits:
                accepted[ref] = verdict == "ok"
    return accepted


def _explain_rights(stems: Sequence[str], ref: str) -> str:
    """Return the error for a push to a forbidden ref, which names the branches that are allowed.

    `stems` are the branch prefixes `corral/ID` that the conversation may push, its own first.
    """
    own = stems[0]
    reason = f"this conversation may push only the branches {own} and {own}-*"
    if set(stems) != {own}:
        reason += ", and those of its chats' other conversations"
    if ref.startswith(HEADS):
        reason += (
            f". To build on this branch, push to {own}-NAME and run `cowboy pr open --base BRANCH`"
        )
    return reason


def _parse_size(prefix: bytes) -> int:
    """Return the size of a git packet's data, from its prefix. Raises `ValueError` if none."""
    if not re.fullmatch(b"[0-9a-f]{4}", prefix) or int(prefix, 16) <= len(prefix):
        raise ValueError(UNPARSED)
    return int(prefix, 16) - len(prefix)


def _frame(data: bytes) -> bytes:
    """Return the data as one packet of git's protocol, which starts with its length."""
    return b"%04x" % (len(data) + 4) + data


def _split_packets(packets: bytes) -> Iterator[bytes]:
    """Yield the data of each whole packet of git's protocol, up to the first flush packet."""
    start = 4
    with contextlib.suppress(ValueError):
        while (end := start + _parse_size(packets[start - 4 : start])) <= len(packets):
            yield packets[start:end]
            start = end + 4
