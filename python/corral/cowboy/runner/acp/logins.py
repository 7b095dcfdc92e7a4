"""Keep the operator's API key apart from the login that an agent's program has saved."""

import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from corral.core import files
from corral.cowboy.runner.acp.errors import LoginRequiredError
from corral.cowboy.runner.protocol import RunOutcome

CODEX_LAUNCHER_NAME: Final = "codex-launcher"
# The adapter has no way to pass this setting to Codex, except for naming another program. Without
# a CODEX_PATH of the operator's, the script finds Codex as its parent, the adapter, would.
_CODEX_LAUNCHER: Final = r"""#!/bin/sh
set -- "$@" -c cli_auth_credentials_store=ephemeral
unset CODEX_PATH
[ -z "$CORRAL_CODEX_PATH" ] || exec "$CORRAL_CODEX_PATH" "$@"
node=/proc/$PPID/exe
codex=$("$node" -e '
for (const word of fs.readFileSync(process.argv[1], "utf8").split("\0").slice(1, -1)) {
  try {
    const adapter = require("module").createRequire(fs.realpathSync(word));
    console.log(adapter.resolve("@openai/codex/bin/codex.js"));
    break;
  } catch {}
}' "/proc/$PPID/cmdline" </dev/null)
[ -n "$codex" ] || exec codex "$@"
exec "$node" "$codex" "$@"
"""
_GEMINI_OTHER_LOGIN: Final = re.compile(r'"selectedType"\s*:\s*"(?!gemini-api-key")[^"]')


def configure_codex(command: Sequence[str], environment: dict[bytes, bytes], folder: Path) -> None:
    """With a key, have Codex keep its login in memory. Raises `OSError`.

    Otherwise it prefers `auth.json` to the key, and a login overwrites that file. A provider with
    its own key is no alternative: Codex resumes no session of another provider.
    """
    is_codex = b"INITIAL_AGENT_MODE" in environment or any("codex" in word for word in command)
    has_key = environment.get(b"OPENAI_API_KEY") or environment.get(b"CODEX_API_KEY")
    if not (is_codex and has_key):
        return
    launcher = folder / CODEX_LAUNCHER_NAME
    temporary = launcher.with_suffix(f".{os.getpid()}")  # runners can share the folder
    temporary.write_text(_CODEX_LAUNCHER, encoding="ascii")
    temporary.chmod(0o700)
    temporary.replace(launcher)
    environment[b"CORRAL_CODEX_PATH"] = environment.get(b"CODEX_PATH", b"")
    environment[b"CODEX_PATH"] = bytes(launcher)


def protect_saved_login(method: str, environment: Mapping[str, str]) -> None:
    """Raise `LoginRequiredError` if this method would make Gemini CLI delete another login."""
    if method != "gemini-api-key":
        return
    home = environment.get("GEMINI_CLI_HOME") or environment.get("HOME") or "~"
    path = Path(os.path.expanduser(home), ".gemini/settings.json")  # noqa: PTH111  never raises
    try:
        settings = files.read_text(path)  # JSON with comments
    except files.FileError:
        return
    if _GEMINI_OTHER_LOGIN.search(settings):
        detail = (
            "its saved login does not work; the operator must log in with `gemini` again, "
            "or set GEMINI_CLI_HOME to another folder to use the API key"
        )
        raise LoginRequiredError(RunOutcome.START_FAILED, detail)
