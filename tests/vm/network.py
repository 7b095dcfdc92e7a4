"""The network between the VMs of a multi-host scenario.

Names and addresses match the NixOS test driver: each VM has eth1 at 192.168.1.N, numbered in name
order, and all names are in /etc/hosts. A hub in the driver broadcasts frames over Unix sockets, so
the host's network is not involved. The NixOS driver uses its own hub.
"""

import socket
import struct
import threading
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

INTERFACE = "eth1"
VLAN = "1"  # the number that the NixOS driver knows this network by
UNIT = "corral-vm-network.service"
FRAME_MAX_BYTES = 65_536
# A machine that does not take its frames, because it is stopped, must not hold up the others.
HAND_OVER_S = 0.2
UNIT_TEXT = """\
[Unit]
Description=The network between the machines of the test
DefaultDependencies=no
Before=network-pre.target network.target sysinit.target
Wants=network-pre.target

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/usr/sbin/ip address add {address}/24 dev {interface}
ExecStart=/usr/sbin/ip link set {interface} up
"""


@dataclass(frozen=True)
class Port:
    """One machine's place in the network. `local` and `hub` are the sockets of its frames; of a
    container `hub` is the network namespace that it is joined to the others in."""

    name: str
    number: int
    local: Path
    hub: Path
    names: tuple[str, ...]  # of all machines, in the order of their numbers

    @property
    def address(self) -> str:
        return _address(self.number)

    @property
    def arguments(self) -> list[str]:
        """For QEMU."""
        ends = f"local.type=unix,local.path={self.local},remote.type=unix,remote.path={self.hub}"
        return ["-netdev", f"dgram,id=net1,{ends}", *self.card(INTERFACE)]

    def card(self, ident: str) -> list[str]:
        """For QEMU: the machine's end of `net1`, by whatever means that is joined to the others."""
        mac = f"52:54:00:12:{int(VLAN):02x}:{self.number:02x}"
        return ["-device", f"virtio-net-pci,id={ident},netdev=net1,mac={mac},romfile="]

    @property
    def hosts(self) -> str:
        """The machine's /etc/hosts."""
        lines = [f"{_address(number)} {name}" for number, name in enumerate(self.names, start=1)]
        return local_hosts(self.name) + "".join(f"{line}\n" for line in lines)

    @property
    def unit(self) -> str:
        return UNIT_TEXT.format(address=self.address, interface=INTERFACE)


def local_hosts(name: str) -> str:
    """The loopback lines that NixOS puts in /etc/hosts."""
    return f"127.0.0.1 localhost\n::1 localhost\n127.0.0.2 {name}\n"


def _address(number: int) -> str:
    return f"192.168.1.{number}"


def ports(folder: Path, names: Iterable[str]) -> dict[str, Port]:
    """The places of machines with these names; `folder` is for their sockets."""
    ordered = tuple(sorted(names))
    return {
        name: Port(name, number, folder / f"{name}.net", folder / "hub.sock", ordered)
        for number, name in enumerate(ordered, start=1)
    }


class Hub:
    """Hands every frame on to all machines but its sender, until it is closed."""

    def __init__(self, folder: Path, names: Iterable[str]) -> None:
        self._path = folder / "hub.sock"
        self.ports = ports(folder, names)
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(str(self._path))
        patience = struct.pack("ll", 0, int(HAND_OVER_S * 1_000_000))
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, patience)
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def close(self) -> None:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as last:
            last.sendto(b"", str(self._path))
        self._thread.join()
        self._socket.close()

    def _run(self) -> None:
        ends = [str(port.local) for port in self.ports.values()]
        while True:
            frame, sender = self._socket.recvfrom(FRAME_MAX_BYTES)
            if not frame:
                return
            for end in ends:
                if end != sender:
                    with suppress(OSError):  # it is off, or its queue is full: so are cables
                        self._socket.sendto(frame, end)
