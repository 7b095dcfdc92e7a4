"""A start of git that does not copy the test's process.

The runner forks itself for each command. Inside pytest that costs more than git's own work, and a
test of clones runs hundreds of commands. A shell waits at the start barrier instead.
"""

import os
import subprocess

from corral.runner.supervision import spawn

AT_BARRIER = 'read go <"$0"; [ "$go" = g ] || exit 0; exec "$@"'
spawn_by_fork = spawn.spawn


def spawn_lightly(command, environment, cgroup, nofile_soft, cwd=None):
    """Like `spawn.spawn`, which still starts everything but git outside a sandbox and a cgroup."""
    if command[0] != "git" or cgroup is not None:
        return spawn_by_fork(command, environment, cgroup, nofile_soft, cwd)
    stdin, stdout, stderr, barrier, failure = (os.pipe() for _ in range(5))
    shell = subprocess.Popen(
        ["/bin/sh", "-c", AT_BARRIER, f"/proc/self/fd/{barrier[0]}", *command],
        stdin=stdin[0],
        stdout=stdout[1],
        stderr=stderr[1],
        pass_fds=[barrier[0]],
        cwd=cwd,
        env=environment,
        start_new_session=True,
    )
    shell.returncode = 0  # the runner reaps it
    for fd in (stdin[0], stdout[1], stderr[1], barrier[0], failure[1]):
        os.close(fd)
    ours = [stdin[1], stdout[0], stderr[0], barrier[1], failure[0]]
    return spawn._attach_to_child(shell.pid, ours)
