"""Host names, the entries that allow them, and which addresses are public. No I/O."""

import ipaddress
import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple
from urllib.parse import urlsplit

HTTPS_PORT: Final = 443
NAME_MAX_CHARS: Final = 253
LOCALHOST: Final = "localhost"
LOCAL_NAMES: Final = (LOCALHOST, "127.0.0.1", "0.0.0.0", "::1")  # noqa: S104  nothing binds them
_LABEL: Final = r"[a-z0-9][a-z0-9-]{0,62}"
_HOST: Final = re.compile(
    rf"(?:((?:\*\.)?{_LABEL}(?:\.{_LABEL})*)\.?|\[([0-9a-f:.]+)\])(?::([1-9][0-9]{{0,4}}))?"
)
_SCHEME_PORTS: Final = {"http": 80, "https": HTTPS_PORT}
_NUMBER: Final = re.compile(r"\d+|0x[0-9a-f]*")
_NAT64: Final = ipaddress.ip_network("64:ff9b::/96")


class Host(NamedTuple):
    """`name` is in lower case. In an entry of the settings, it may begin with `*.`."""

    name: str
    port: int = HTTPS_PORT

    def __str__(self) -> str:
        return self.authority.removesuffix(f":{HTTPS_PORT}")

    @property
    def authority(self) -> str:
        return f"[{self.name}]:{self.port}" if ":" in self.name else f"{self.name}:{self.port}"

    @property
    def is_localhost(self) -> bool:
        return self.name in LOCAL_NAMES

    @property
    def is_domain(self) -> bool:
        """False for an address in any notation, and for a name that only a LAN can resolve."""
        parent, _, last = self.name.rpartition(".")
        is_local = last in (LOCALHOST, "local", "internal")
        return bool(parent) and not (is_local or _NUMBER.fullmatch(last))

    def is_listed(self, entries: Iterable[Host]) -> bool:
        """Whether an entry names exactly this host."""
        return any(
            entry.name == self.name or (entry.is_localhost and self.is_localhost)
            for entry in entries
            if entry.port == self.port
        )

    def is_covered(self, entries: Sequence[Host]) -> bool:
        return self.is_listed(entries) or self.matches_wildcard(entries)

    def matches_wildcard(self, entries: Iterable[Host]) -> bool:
        return any(
            entry.name.startswith("*.") and self.name.endswith(entry.name[1:])
            for entry in entries
            if entry.port == self.port
        )


def parse_entry(text: str, default_port: int = HTTPS_PORT) -> Host | None:
    """Read `[*.]HOST[:PORT]`. Return None if it is invalid."""
    match = _HOST.fullmatch(text.lower()) if text.isascii() else None
    if match is None:
        return None
    name, address, port = match.groups()
    try:
        host = Host(name or str(ipaddress.IPv6Address(address)), int(port or default_port))
    except ValueError:
        return None
    return host if len(host.name) <= NAME_MAX_CHARS and host.port <= 0xFFFF else None


def parse_host(text: str, default_port: int = HTTPS_PORT) -> Host | None:
    return None if text.startswith("*") else parse_entry(text, default_port)


def parse_entries(texts: Iterable[str]) -> list[Host]:
    return [host for text in texts if (host := parse_entry(text))]


def parse_hosts(texts: object) -> list[Host]:
    """Return each valid host of a list that an agent may have chosen, once."""
    if not isinstance(texts, list):
        return []
    parsed = [parse_host(text) for text in texts if isinstance(text, str)]
    return [host for host in dict.fromkeys(parsed) if host]


def parse_url(url: str) -> Host | None:
    try:
        parts = urlsplit(url)
        return parse_host(parts.netloc.rpartition("@")[2], _SCHEME_PORTS[parts.scheme])
    except KeyError, ValueError:
        return None


def parse_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """An IPv6 address that stands for an IPv4 address counts as that one."""
    address = ipaddress.ip_address(text)
    if isinstance(address, ipaddress.IPv4Address):
        return address
    if address in _NAT64:
        return ipaddress.IPv4Address(address.packed[-4:])
    return address.ipv4_mapped or address.sixtofour or address


def is_public(text: str) -> bool:
    address = parse_address(text)
    if isinstance(address, ipaddress.IPv6Address) and address.is_site_local:
        return False
    return address.is_global and not (address.is_multicast or address.is_reserved)
