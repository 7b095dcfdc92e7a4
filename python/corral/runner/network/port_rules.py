"""Redirect TCP ports in a sandbox's network with nftables, without the `nft` program.

The numbers are those of <linux/netfilter/nf_tables.h>. An attribute's number is its position in
`_pack_attributes`. Each expression works on the first register.
"""

import contextlib
import os
import socket
import struct
from collections.abc import Mapping
from typing import Final

_HEADER: Final = struct.Struct("=IHHII")  # a length, a type, flags, a sequence number and a port
_BATCH_BEGIN: Final = 16
_BATCH_END: Final = 17
_NFTABLES: Final = 10
_NEW_TABLE: Final = _NFTABLES << 8
_NEW_CHAIN: Final = _NEW_TABLE + 3
_NEW_RULE: Final = _NEW_TABLE + 6
_REQUEST: Final = 0x1
_CREATE: Final = 0x400  # without acknowledgements, which could overflow the socket
_OUTPUT_HOOK: Final = 3
_REGISTER: Final = 1
_EQUAL: Final = 0
_DNAT: Final = 1
_LIST_ELEMENT: Final = 1
# A header (1 for IP, 2 for TCP), and an offset in it.
_PROTOCOL: Final = (1, 9)
_ADDRESS: Final = (1, 16)
_PORT: Final = (2, 2)
_NAME: Final = "corral"  # of the table and of its chain


def redirect_ports(netfilter: socket.socket, targets: Mapping[tuple[str, int], int]) -> None:
    """Lead each address and port to another port of that address. Raises `OSError`."""
    chain = _pack_attributes(
        _NAME, None, _NAME, _pack_attributes(_OUTPUT_HOOK, 0), None, None, "nat"
    )
    batch = [_pack_message(_BATCH_BEGIN), _pack_message(_NEW_TABLE, _pack_attributes(_NAME))]
    batch.append(_pack_message(_NEW_CHAIN, chain))
    for (address, port), target in targets.items():
        batch.append(_pack_message(_NEW_RULE, _pack_rule(address, port, target)))
    batch.append(_pack_message(_BATCH_END))
    # With an address, the kernel checks only the sender's rights, and not the socket's creator's.
    netfilter.sendto(b"".join(batch), (0, 0))
    with contextlib.suppress(BlockingIOError):  # it has applied all or none, and queued each error
        while response := netfilter.recv(_HEADER.size + 4, socket.MSG_DONTWAIT):
            (error,) = struct.unpack_from("=i", response, _HEADER.size)
            if error:
                raise OSError(-error, os.strerror(-error))


def _pack_rule(address: str, port: int, target: int) -> bytes:
    expressions = [
        _pack_match(_PROTOCOL, bytes([socket.IPPROTO_TCP])),
        _pack_match(_ADDRESS, socket.inet_aton(address)),
        _pack_match(_PORT, port.to_bytes(2)),
        _pack_expression("immediate", _REGISTER, _pack_attributes(target.to_bytes(2))),
        _pack_expression("nat", _DNAT, socket.AF_INET, None, None, _REGISTER),
    ]
    return _pack_attributes(_NAME, _NAME, None, b"".join(expressions))


def _pack_match(field: tuple[int, int], value: bytes) -> bytes:
    load = _pack_expression("payload", _REGISTER, *field, len(value))
    return load + _pack_expression("cmp", _REGISTER, _EQUAL, _pack_attributes(value))


def _pack_expression(name: str, *values: bytes | int | None) -> bytes:
    return _pack_attribute(_LIST_ELEMENT, _pack_attributes(name, _pack_attributes(*values)))


def _pack_attributes(*values: bytes | str | int | None) -> bytes:
    packed = b""
    for number, value in enumerate(values, 1):
        if isinstance(value, str):
            packed += _pack_attribute(number, f"{value}\0".encode())
        elif isinstance(value, int):
            packed += _pack_attribute(number, value.to_bytes(4))
        elif value is not None:
            packed += _pack_attribute(number, value)
    return packed


def _pack_attribute(number: int, data: bytes) -> bytes:
    padding = bytes(-len(data) % 4)
    return struct.pack("=HH", 4 + len(data), number) + data + padding


def _pack_message(kind: int, attributes: bytes = b"") -> bytes:
    flags = _REQUEST | _CREATE if attributes else _REQUEST
    body = struct.pack("!BxH", socket.AF_INET, _NFTABLES) + attributes
    return _HEADER.pack(_HEADER.size + len(body), kind, flags, 0, 0) + body
