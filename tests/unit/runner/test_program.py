"""Which deaths count as that of the program behind an adapter."""

import pytest

from corral.runner.acp.work.program import Program
from corral.runner.supervision import processes
from corral.runner.supervision.processes import Process

WRAPPER = Process(10, 9, 9, 9, 100, alive=True)
PROGRAM = WRAPPER._replace(pid=11, ppid=10)
FORK = WRAPPER._replace(pid=12, ppid=11)
ORPHANED_FORK = WRAPPER._replace(pid=5, ppid=1, start_ticks=101)


@pytest.mark.parametrize("dead", [WRAPPER, PROGRAM, FORK, ORPHANED_FORK])
def test_the_end_of_a_fork_is_not_the_programs_death(dead, monkeypatch):
    alive = [ORPHANED_FORK, FORK, PROGRAM, WRAPPER]

    def read_arguments(pid):
        return ["node" if pid == WRAPPER.pid else "claude", "--input-format"]

    monkeypatch.setattr(processes, "read_arguments", read_arguments)
    monkeypatch.setattr(processes, "is_alive", lambda key: key != dead.key)
    program = Program()
    program.attach(alive.copy, "--input-format", "session")
    alive.remove(dead)
    assert program.check() == (dead in (WRAPPER, PROGRAM))
