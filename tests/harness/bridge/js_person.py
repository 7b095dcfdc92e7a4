"""matrix-js-sdk with Rust crypto, which Element uses, as a person's app."""

import asyncio
import contextlib
import json
import shutil
import tempfile
from asyncio.subprocess import PIPE
from pathlib import Path

from tests.harness import npm


def install_script(script, folder):
    """Copy a script to where it can import `js_sdk.mjs`. Returns the copy."""
    prefix = npm.prefix("matrix-js-sdk", "matrix-js-sdk@37.5.0")
    Path(folder, "node_modules").symlink_to(prefix / "node_modules")
    shutil.copy(Path(__file__).with_name("js_sdk.mjs"), folder)
    return shutil.copy(script, folder)


@contextlib.asynccontextmanager
async def js_person(url, user_id, password, *, is_strict=False):
    """Log in and create cross-signing keys. Yields a caller of the actions in `js_person.mjs`."""
    with tempfile.TemporaryDirectory() as folder:
        script = await asyncio.to_thread(install_script, Path(__file__).with_suffix(".mjs"), folder)
        node = await asyncio.create_subprocess_exec("node", script, stdin=PIPE, stdout=PIPE)

        async def act(*action):
            node.stdin.write(json.dumps(action).encode() + b"\n")
            line = await node.stdout.readline()
            assert line, f"the app failed at {action[0]}"
            return json.loads(line)

        try:
            await act("logIn", url, user_id, password, is_strict)
            yield act
        finally:
            with contextlib.suppress(ProcessLookupError):
                node.kill()
            await node.communicate()
