"""A port stays reserved while its server is down."""

import os
import socket
import subprocess
import sys

import pytest

from corral.core.errors import UnavailableError
from corral.local.servers import ports
from corral.local.servers.ports import BLOCKS, LOOPBACK, free_port

MANY = 2000  # of as many ports that the kernel picks, about a hundred come twice


def test_no_port_is_given_twice_here_or_to_another_process() -> None:
    ours = [free_port() for _ in range(MANY)]
    program = f"from {ports.__name__} import *; print(*(free_port() for _ in range({MANY})))"
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    theirs = subprocess.check_output([sys.executable, "-P", "-c", program], env=environment)
    assert len({*ours, *map(int, theirs.split())}) == 2 * MANY


def test_a_port_that_somebody_listens_on_is_passed_over(monkeypatch: pytest.MonkeyPatch) -> None:
    ours = {free_port() for _ in range(BLOCKS.step)}
    first = next(port for port in ours if {port + 1, port + 2} <= ours)
    monkeypatch.setattr(ports, "BLOCKS", range(first, first + 3, 3))
    monkeypatch.setattr(ports, "_ports", ports._unused())
    with socket.create_server((LOOPBACK, first + 1)):
        assert free_port() == first + 2
    with pytest.raises(UnavailableError, match="no free port"):
        free_port()
