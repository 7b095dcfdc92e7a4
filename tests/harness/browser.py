"""Run a Node.js script that drives Chromium through playwright-core."""

import json
import os
import shutil
import subprocess

from tests.harness import npm

PLAYWRIGHT = "playwright-core@1.64.1"
# Only 127.0.0.1 resolves, so a page cannot reach another host.
ARGUMENTS = (
    "--disable-gpu", "--disable-quic", "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
)  # fmt: skip


def run_script(script, given, *packages):
    """Pass `given` and the `launch` options as JSON, and return the JSON that the script prints."""
    chromium = shutil.which("chromium") or shutil.which("chromium-browser")
    assert chromium, "Chromium is missing: apt-get install chromium"
    prefix = npm.prefix(script.stem, PLAYWRIGHT, *packages)
    done = subprocess.run(
        ["node", script],
        env=os.environ | {"NODE_PATH": str(prefix / "node_modules")},
        input=json.dumps(given | {"launch": {"executablePath": chromium, "args": ARGUMENTS}}),
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)
