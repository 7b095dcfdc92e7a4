"""One command in a tmux server of its own, as a person's terminal."""

import contextlib
import subprocess
import tempfile

from corral.local.servers.wait import until

WAIT_S = 120


class Window(contextlib.ExitStack):
    def __init__(self, command, folder, environment):
        super().__init__()
        sockets = self.enter_context(tempfile.TemporaryDirectory(dir="/tmp"))
        self._tmux = ["tmux", "-u", "-f", "/dev/null", "-S", f"{sockets}/tmux"]
        script = ["sh", "-c", '"$@"; echo "exited with $?"; exec cat', "sh", *command]
        start = [*self._tmux, "new-session", "-d", "-x", "120", "-y", "40", *script]
        subprocess.run(start, cwd=folder, env=environment, check=True)
        self.callback(self.run, "kill-server")

    def run(self, *words):
        return subprocess.check_output([*self._tmux, *words], text=True)

    def read(self):
        return self.run("capture-pane", "-p", "-J")

    def shows(self, text):
        """Wait for the text, and return the screen."""

        def find():
            screen = self.read()
            assert text in screen or "exited with" not in screen
            return text in screen and screen

        try:
            return until(find, WAIT_S, repr(text))
        except Exception as error:
            error.add_note(self.read())
            raise

    def press(self, key):
        self.run("send-keys", key)

    def enter(self, line):
        """Paste the line: programs take an Enter that follows quick typing for a line break."""
        self.run("set-buffer", line, ";", "paste-buffer", "-p")
        self.shows(line)
        self.press("Enter")

    def find_pid(self, depth=1):
        """Return the command's process, or with a greater depth one of its descendants."""
        pid = self.run("display-message", "-p", "#{pane_pid}").strip()
        for _ in range(depth):
            with open(f"/proc/{pid}/task/{pid}/children") as children:  # noqa: PTH123
                pid = children.read().split()[0]
        return int(pid)
