"""Run the real Codex, Claude Code, Gemini CLI and opencode against a scripted model.

The agents and the model share a network namespace that has only loopback, and a mount namespace
with a private /tmp and /run. They get a fresh home, a clean environment and a dummy key. Corral
stays outside and starts them through `AgentLab.command`.
"""

import contextlib
import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from corral.local.servers.tether import tethered
from corral.local.servers.wait import until
from tests.harness import conda, npm
from tests.lint.repository import ROOT

PACKAGES = {
    "codex": "@openai/codex@0.183.0",
    "claude": "@anthropic-ai/claude-code@2.1.361",
    "gemini": "@google/gemini-cli@0.72.0",
    "opencode": "opencode-ai@1.19.6",
    "codex-acp": "@agentclientprotocol/codex-acp@2.18.0",
    "claude-agent-acp": "@agentclientprotocol/claude-agent-acp@0.119.2",
}
NODE_VERSION = "26.10.0"
# Other versions that work. For NixOS 26.11's adapters, 0.107 and 2.9, somewhat older ones stand in.
OTHER_PACKAGES = {
    "2": ("@opencode/cli@2.2.5",),
    "oldest": ("@agentclientprotocol/claude-agent-acp@0.49.0",),
    "nixpkgs": (
        "@agentclientprotocol/claude-agent-acp@0.101.0",
        "@agentclientprotocol/codex-acp@2.6.0",
        "@google/gemini-cli@0.47.0",
    ),
}
ACP_COMMANDS = {
    "codex": ("codex-acp",),
    "claude": ("claude-agent-acp",),
    "gemini": ("gemini", "--acp"),
    "opencode": ("opencode", "acp"),
}
AGENTS = tuple(ACP_COMMANDS)
OLDER_AGENTS = ("claude-oldest", "claude-nixpkgs", "codex-nixpkgs", "gemini-nixpkgs")
OTHER_AGENTS = ("opencode-2", *OLDER_AGENTS)
OPENCODES = ("opencode", "opencode-2")
MODEL_PORT = 8099  # always free: the namespace is new
MODEL_URL = f"http://127.0.0.1:{MODEL_PORT}"
DUMMY_KEY = "dummy-key"
# Arguments of `env`. With an API key, Claude takes a usage limit for a reason to try again.
SUBSCRIPTION = ("-u", "ANTHROPIC_API_KEY", f"CLAUDE_CODE_OAUTH_TOKEN={DUMMY_KEY}")
HIDDEN = ("/tmp", "/run", "/etc/claude-code", "/etc/codex", "/etc/gemini-cli", "/etc/opencode")

ENVIRONMENT = {
    "LANG": "C.UTF-8",
    "SHELL": "/bin/bash",
    "TERM": "xterm-256color",
    "NO_BROWSER": "1",
    "npm_config_offline": "true",
    "SCRIPTED_API_KEY": DUMMY_KEY,
    "INITIAL_AGENT_MODE": "workspace-write",
    "ANTHROPIC_API_KEY": DUMMY_KEY,
    "ANTHROPIC_BASE_URL": MODEL_URL,
    "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
    "GEMINI_API_KEY": DUMMY_KEY,
    "GOOGLE_GEMINI_BASE_URL": MODEL_URL,
    "OPENCODE_DISABLE_AUTOUPDATE": "1",
    "OPENCODE_DISABLE_DEFAULT_PLUGINS": "1",
    "OPENCODE_DISABLE_MODELS_FETCH": "1",
}


def install():
    """Return the npm prefix with all programs, installing it on first use."""
    return npm.prefix("agents", *PACKAGES.values())


def install_other(versions):
    """Return the npm prefix with one entry of `OTHER_PACKAGES`."""
    return npm.prefix(versions, *OTHER_PACKAGES[versions])


def find_preset(agent):
    """Return the preset's name for one of `AGENTS` or `OTHER_AGENTS`."""
    return agent.partition("-")[0]


def find_acp_command(agent):
    """Return the command line in the lab for one of `AGENTS` or `OTHER_AGENTS`."""
    preset, _, versions = agent.partition("-")
    program, *arguments = ACP_COMMANDS[preset]
    if versions:
        program = str(install_other(versions) / "node_modules/.bin" / program)
    return program, *arguments


def package_like_nixpkgs(folder, codex):
    """Return a `codex-acp` without its bundled Codex, whose wrapper defaults CODEX_PATH to `codex`.

    nixpkgs has this shape. The wrapper is a binary there, so nothing may read its text.
    """
    package = "node_modules/@agentclientprotocol/codex-acp"
    shutil.copytree(
        install() / package, folder / "lib" / package, ignore=shutil.ignore_patterns("@openai")
    )
    (folder / "bin").mkdir()
    (folder / "bin/.codex-acp-wrapped").symlink_to(f"../lib/{package}/dist/index.js")
    default = f'export CODEX_PATH="${{CODEX_PATH-{codex}}}"' if codex else ""
    write_script(folder / "bin/codex-acp", default, 'exec "${0%/*}/.codex-acp-wrapped" "$@"')
    return folder / "bin/codex-acp"


def find_native_codex():
    (program,) = install().glob("node_modules/@openai/codex-linux-*/vendor/*/bin/codex")
    return program


def home_files(work):
    """Configure each agent to use the scripted model, trust `work` and ask before a command."""
    codex = {
        "model_provider": "scripted",
        "model_providers.scripted.name": "scripted",
        "model_providers.scripted.base_url": f"{MODEL_URL}/v1",
        "model_providers.scripted.env_key": "SCRIPTED_API_KEY",
        "model_providers.scripted.wire_api": "responses",
        "analytics.enabled": False,
        "check_for_update_on_startup": False,
        f'projects."{work}".trust_level': "trusted",
    }
    provider = {
        "npm": "@ai-sdk/openai-compatible",
        "models": {"model": {}, "other": {}},
        "options": {"apiKey": DUMMY_KEY, "baseURL": f"{MODEL_URL}/v1"},
    }
    return {
        ".codex/config.toml": "".join(f"{k} = {json.dumps(v)}\n" for k, v in codex.items()),
        ".claude.json": {
            "customApiKeyResponses": {"approved": [DUMMY_KEY]},
            "hasCompletedOnboarding": True,
            "projects": {work: {"hasTrustDialogAccepted": True}},
            "theme": "dark",
        },
        ".claude/settings.json": {
            "permissions": {"defaultMode": "default", "disableAutoMode": "disable"}
        },
        ".gemini/settings.json": {
            "general": {"enableAutoUpdate": False},
            "privacy": {"usageStatisticsEnabled": False},
            "security": {"auth": {"selectedType": "gemini-api-key"}},
        },
        ".gemini/trustedFolders.json": {work: "TRUST_FOLDER"},
        ".config/opencode/opencode.json": {
            "enabled_providers": ["scripted"],
            "model": "scripted/model",
            "permission": {"bash": "ask"},
            "provider": {"scripted": provider},
        },
    }


def write(path, content):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(content if isinstance(content, str) else json.dumps(content))


def write_script(path, *lines):
    write(path, "\n".join(["#!/bin/bash", *lines, ""]))
    path.chmod(0o755)


def system_tool(name):
    found = shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin:/sbin")
    assert found, f"{name} is missing: install util-linux and iproute2"
    return found


class AgentLab(contextlib.ExitStack):
    """The namespaces and the model. `share` lists folders under /tmp that agents may see."""

    def __init__(self, share=(), model="tests.harness.agents.scripted_model"):
        super().__init__()
        self._model = model
        self.prefix = install()
        self.node = conda.install("nodejs", NODE_VERSION, "node")
        self.root = Path(tempfile.mkdtemp(prefix="lab", dir="/tmp"))  # short, for socket paths
        self.callback(shutil.rmtree, self.root, ignore_errors=True)
        self.home, self.work = self.root / "home", self.root / "shop"
        self.launchers = self.root / "launchers"
        self._log = self.root / "model/requests.jsonl"
        programs = [self.prefix.parent, conda.TOOLS, sys.prefix, sys.base_prefix]
        self._shared = [self.root, ROOT, *programs, *share]
        folders = [self.root / "bin", self.prefix / "node_modules/.bin", "/usr/bin", "/bin"]
        self._environment = ENVIRONMENT | {
            "HOME": str(self.home),
            "PATH": ":".join(map(str, folders)),
            "TMPDIR": str(self.root / "tmp"),
        }

    def __enter__(self):
        try:
            self._write_files()
            self._write_launchers(self._start_model())
        except BaseException:
            self.close()
            raise
        return self

    def command(self, *argv):
        """Return a command line that becomes `argv` inside, in the caller's working directory.

        Of the caller's environment, only the variables that Corral sets are kept.
        """
        return [str(self.root / "enter"), *map(str, argv)]

    def acp(self, agent):
        return self.command(*find_acp_command(agent))

    def select_version(self, agent):
        """Put the program of one of `OTHER_AGENTS` first on the lab's PATH."""
        if agent in OTHER_AGENTS:
            program = Path(find_acp_command(agent)[0])
            (self.root / "bin" / program.name).symlink_to(program)

    def release(self, gate):
        """Let a reply continue past `HOLD{{gate}}`."""
        self._log.with_name(gate).touch()

    def usage_limit(self, resets_at):
        """Refuse every request meanwhile, and name this Unix time. Claude needs `SUBSCRIPTION`."""
        return self._refuse_requests("usage-limit", int(resets_at))

    def outage(self, status=529):
        """Fail every request meanwhile. The status 0 cuts its connection instead."""
        return self._refuse_requests("outage", status)

    def review_outage(self):
        """Answer every request meanwhile, but fail each automatic review of a tool call."""
        return self._refuse_requests("review-outage", None)

    def refusal(self, status, error, headers):
        """Fail every request meanwhile with this error. With the status 200, it ends a stream."""
        return self._refuse_requests("refusal", [status, error, headers])

    @contextlib.contextmanager
    def _refuse_requests(self, name, value):
        draft = self._log.with_name(f"{name}.new")
        draft.write_text(json.dumps(value))
        switch = draft.rename(self._log.with_name(name))
        try:
            yield
        finally:
            switch.unlink()

    def prompts(self, part=""):
        """Return the user messages containing `part` that the model was asked to answer."""
        return self._requests("user", part)

    def read_notes(self, prompt):
        """Return the runner's notes in the last request that ended with this prompt."""
        return ["\n".join(one["notes"]) for one in self._read_log() if one["text"] == prompt][-1]

    def last_model(self):
        return [one["model"] for one in self._read_log() if one["role"] != "housekeeping"][-1]

    def list_keys(self, since):
        """Return the API keys of the requests after the first `since`."""
        entries = self._read_log()[since:]
        return {key.removeprefix("Bearer ") for entry in entries for key in entry["keys"]}

    def count_requests(self):
        return len(self._read_log())

    def tool_results(self, part=""):
        return self._requests("tool", part)

    def processes(self):
        """Return the ids of all live processes in the lab's network namespace."""
        inside = []
        for link in Path("/proc").iterdir():
            with contextlib.suppress(OSError):
                if link.name.isdigit() and os.path.samestat((link / "ns/net").stat(), self._netns):
                    inside.append(int(link.name))
        return inside

    def _read_log(self):
        *complete, _ = self._log.read_text().split("\n")
        return [json.loads(line) for line in complete]

    def _requests(self, role, part):
        entries = self._read_log()
        return [
            entry["text"] for entry in entries if entry["role"] == role and part in entry["text"]
        ]

    def _write_files(self):
        for folder in ("model", "tmp"):
            (self.root / folder).mkdir()
        subprocess.run(["git", "init", "--quiet", self.work], check=True, capture_output=True)
        for name, content in home_files(str(self.work)).items():
            write(self.home / name, content)
        # Codex runs commands in a login shell, which resets PATH.
        write(self.home / ".profile", f"PATH={shlex.quote(self._environment['PATH'])}\n")
        for name in ("tamq", "cowboy"):
            program = shlex.join([*self._python(), "-m", f"corral.{name}.main"])
            write_script(self.root / "bin" / name, f'exec {program} "$@"')
        (self.root / "bin/node").symlink_to(self.node)

    def _python(self):
        return ["env", f"PYTHONPATH={ROOT / 'python'}:{ROOT}", sys.executable]

    def _mounts(self):
        """Shell commands that hide the host's folders and bind the shared ones back."""
        paths = sorted({Path(one).resolve() for one in self._shared})
        covered = [path for path in paths if any(map(path.is_relative_to, HIDDEN))]
        kept = list(enumerate((shlex.quote(str(one)) for one in covered), start=10))
        yield from (f"exec {fd}<{path}" for fd, path in kept)
        yield from (f"mount -n -t tmpfs tmpfs {one}" for one in HIDDEN if Path(one).is_dir())
        for fd, path in kept:
            yield f"mkdir -p {path}; mount -n -c --bind /proc/self/fd/{fd} {path}"

    def _start_model(self):
        model = [
            *self._python(),
            "-m",
            self._model,
            str(self._log.parent),
        ]
        write_script(
            self.root / "start",
            "set -e",
            f"{system_tool('ip')} link set lo up",
            *self._mounts(),
            f"exec {shlex.join(model)} {MODEL_PORT}",
        )
        user = ["--map-root-user"] if os.geteuid() else []
        argv = [system_tool("unshare"), *user, "--net", "--mount", str(self.root / "start")]
        errors = self.root / "model/stderr"
        with errors.open("w") as log:
            process = subprocess.Popen(tethered(argv), env=self._environment, stderr=log)
        self.callback(process.wait)
        self.callback(process.kill)
        until(lambda: self._log.exists() or process.poll() is not None, 60, "the scripted model")
        assert process.poll() is None, errors.read_text()
        # While this descriptor is open, no other namespace can get the same inode.
        handle = os.open(f"/proc/{process.pid}/ns/net", os.O_RDONLY)
        self.callback(os.close, handle)
        self._netns = os.fstat(handle)
        assert os.getpid() not in self.processes()
        self.callback(until, self._kill_remaining, 60, "the agents to exit")
        return process.pid

    def _kill_remaining(self):
        remaining = self.processes()
        for pid in remaining:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        return not remaining

    def _write_launchers(self, pid):
        user = "--user --preserve-credentials" if os.geteuid() else ""
        write_script(
            self.root / "enter",
            "for name in $(compgen -e); do",
            "  case $name in CORRAL_* | COWBOY_* | TAMQ_* | PWD | CODEX_PATH | *_AUTO_MEMORY) ;;",
            "  OPENCODE_CONFIG_CONTENT | OPENCODE_PERMISSION) ;;",
            '  *) unset "$name" ;; esac',
            "done",
            "export " + shlex.join(f"{k}={v}" for k, v in self._environment.items()),
            f'exec {system_tool("nsenter")} -t {pid} {user} --net --mount env -C "$PWD" "$@"',
        )
        for name in PACKAGES:
            program = self.command(self.prefix / "node_modules/.bin" / name)
            write_script(self.launchers / name, f'exec {shlex.join(program)} "$@"')
