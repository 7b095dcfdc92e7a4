"""Prove from a push's pack that its new commit descends from the old one.

A push does not say whether it is forced. Git writes a pack's commits first, and each one's id is
its hash, so its parents cannot be forged. gitformat-pack(5) has the format.
"""

import asyncio
import contextlib
import hashlib
import io
import zlib
from collections.abc import Iterator
from typing import Final

from corral.runner.forge.pushing.pushes import Push, Reader

PREFIX_MAX_BYTES: Final = 8 * 1024 * 1024  # of the pack; its commits must be in there
OBJECT_MAX_BYTES: Final = 1024 * 1024
COMMITS_MAX_BYTES: Final = 64 * 1024 * 1024
_COMMIT: Final = 1
_OFFSET_DELTA: Final = 6
_REF_DELTA: Final = 7
_CHUNK_BYTES: Final = 4096
_HEADER_BYTES: Final = 12


async def only_adds_commits(push: Push, ref: str, read: Reader) -> bool:
    """Whether a push provably keeps all commits that the server has for one of its refs.

    `read` returns more bytes of the push's request.
    """
    pack = await push.read_pack(read, PREFIX_MAX_BYTES)
    old = push.replaced.get(ref, "")
    return await asyncio.to_thread(is_fast_forward, old, push.commits[ref], pack)


async def list_sent_commits(push: Push, ref: str, read: Reader) -> list[str]:
    """Return the commits that a push sends, which are those that git misses on the server."""
    pack = await push.read_pack(read, PREFIX_MAX_BYTES)
    return list(await asyncio.to_thread(_map_parents, pack, len(push.commits[ref]) // 2))


def is_fast_forward(old: str, new: str, pack: bytes) -> bool:
    """Whether the commits at the start of a pack prove that `new` descends from `old`."""
    parents = _map_parents(pack, len(new) // 2)
    pending = [new]
    while pending:
        commit = pending.pop()
        if commit == old:
            return True
        pending += parents.pop(commit, [])
    return False


def _map_parents(pack: bytes, id_bytes: int) -> dict[str, list[str]]:
    """Return the parents of each commit at the start of a pack."""
    parents = {}
    with contextlib.suppress(ValueError, LookupError, zlib.error):  # where its commits end
        for commit, text in _read_commits(pack, id_bytes):
            header = text.partition(b"\n\n")[0].split(b"\n")
            parents[commit] = list(_read_parents(header))
    return parents


def _read_parents(header: list[bytes]) -> Iterator[str]:
    """Yield a commit's parents. For git, only the lines right after the tree name any."""
    for line in header[1:]:
        if not line.startswith(b"parent "):
            return
        yield line.removeprefix(b"parent ").decode()


def _read_commits(pack: bytes, id_bytes: int) -> Iterator[tuple[str, bytes]]:
    """Yield the id and text of each commit, up to the pack's first object of another kind."""
    stream = io.BytesIO(pack)
    count = int.from_bytes(stream.read(_HEADER_BYTES)[-4:])
    known: dict[int | str, bytes] = {}  # by offset and by id
    total_bytes = 0
    for _ in range(count):
        offset = stream.tell()
        first = stream.read(1)[0]
        if first & 0x80:  # its size has further bytes
            _skip_size(stream)
        kind = first >> 4 & 7
        if kind == _COMMIT:
            text = _inflate(stream)
        elif kind == _OFFSET_DELTA:
            text = _apply_delta(known[offset - _read_offset(stream)], _inflate(stream))
        elif kind == _REF_DELTA:
            text = _apply_delta(known[stream.read(id_bytes).hex()], _inflate(stream))
        else:
            return
        total_bytes += len(text)
        if total_bytes > COMMITS_MAX_BYTES:
            return
        algorithm = "sha256" if id_bytes == hashlib.sha256().digest_size else "sha1"
        commit = hashlib.new(algorithm, b"commit %d\0%b" % (len(text), text)).hexdigest()
        known[offset] = text
        known[commit] = text
        yield commit, text


def _skip_size(stream: io.BytesIO) -> None:
    """Skip a size field, which is not needed because the data shows where it ends."""
    while stream.read(1)[0] & 0x80:
        pass


def _read_offset(stream: io.BytesIO) -> int:
    """Read how many bytes before a delta its base object starts."""
    offset = -1
    for _ in range(10):
        byte = stream.read(1)[0]
        offset = (offset + 1) << 7 | byte & 0x7F
        if not byte & 0x80:
            return offset
    raise ValueError("the offset does not end")


def _inflate(stream: io.BytesIO) -> bytes:
    """Decompress one object, and leave the stream at the next."""
    inflater = zlib.decompressobj()
    data = b""
    while not inflater.eof:
        chunk = stream.read(_CHUNK_BYTES)
        data += inflater.decompress(chunk)
        if not chunk or len(data) > OBJECT_MAX_BYTES:
            raise ValueError("the object is cut, or too large")
    stream.seek(-len(inflater.unused_data), io.SEEK_CUR)
    return data


def _apply_delta(base: bytes, delta: bytes) -> bytes:
    """Build an object from a delta, whose operations copy from the base or insert new bytes."""
    stream = io.BytesIO(delta)
    _skip_size(stream)
    _skip_size(stream)
    result = bytearray()
    for (operation,) in iter(lambda: stream.read(1), b""):
        if operation & 0x80:
            start = _read_sparse(stream, operation, 4)
            size = _read_sparse(stream, operation >> 4, 3) or 0x10000
            result += base[start : start + size]
        else:
            result += stream.read(operation)
        if len(result) > OBJECT_MAX_BYTES:
            raise ValueError("the object is too large")
    return bytes(result)


def _read_sparse(stream: io.BytesIO, mask: int, count: int) -> int:
    """Read a number from a git delta, which stores only the bytes whose bit is in `mask`.

    `count` is the most bytes that the number can have.
    """
    return sum(stream.read(1)[0] << 8 * place for place in range(count) if mask >> place & 1)
