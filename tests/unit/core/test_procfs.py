"""Pidfds work on Pythons that were built without them."""

import os
import select
import signal
import subprocess

import pytest

from corral.core.system import procfs


def test_a_process_is_watched_and_killed_without_the_standard_library(monkeypatch):
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    monkeypatch.delattr(signal, "pidfd_send_signal", raising=False)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        pidfd = procfs.pidfd_open(child.pid)
        assert not os.get_inheritable(pidfd)
        assert select.select([pidfd], [], [], 0)[0] == []
        procfs.pidfd_send_signal(pidfd, signal.SIGKILL)
        assert select.select([pidfd], [], [], 30)[0] == [pidfd]
    assert child.returncode == -signal.SIGKILL
    with pytest.raises(ProcessLookupError):
        procfs.pidfd_send_signal(pidfd, signal.SIGKILL)
    os.close(pidfd)
    with pytest.raises(ProcessLookupError):
        procfs.pidfd_open(child.pid)
