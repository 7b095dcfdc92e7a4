"""Network namespaces that stand for machines, joined only to each other. Needs root."""

import ctypes
import subprocess
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path


@dataclass
class Machine:
    pid: int

    @property
    def prefix(self):
        """The words that run a command on this machine."""
        return ("nsenter", f"--net=/proc/{self.pid}/ns/net")

    def ip(self, *commands):
        script = "\n".join(commands)
        subprocess.run([*self.prefix, "ip", "-batch", "-"], input=script, text=True, check=True)

    def connect(self, other, number):
        """Link 10.0.NUMBER.1 here to .2 there. With its `uplink` down, packets vanish silently."""
        link = f"link{number}"
        mac = f"02:00:00:00:00:{number:02}"
        self.ip(
            f"link add {link} type veth peer name uplink address {mac} netns {other.pid}",
            f"address add 10.0.{number}.1/24 dev {link}",
            f"link set {link} up",
            f"neighbour add 10.0.{number}.2 lladdr {mac} dev {link} nud permanent",
        )
        other.ip(f"address add 10.0.{number}.2/24 dev uplink", "link set uplink up")

    @contextmanager
    def entered(self):
        """Open this thread's sockets on the machine."""
        setns = ctypes.CDLL(None).setns
        with (
            Path("/proc/thread-self/ns/net").open("rb") as before,
            Path(f"/proc/{self.pid}/ns/net").open("rb") as inside,
        ):
            assert setns(inside.fileno(), 0) == 0
            try:
                yield
            finally:
                assert setns(before.fileno(), 0) == 0


@contextmanager
def create_machine():
    """The namespace has no name, so it ends with its processes even if the test is killed."""
    command = ["unshare", "--net", "sh", "-c", "ip link set lo up && echo up && exec cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"up\n"
        yield Machine(holder.pid)
