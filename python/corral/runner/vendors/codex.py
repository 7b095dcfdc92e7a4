"""Codex, behind its ACP adapter."""

import contextlib
import json
import os
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any, ClassVar, Final

from corral.core.shapes import (
    as_list,
    as_object,
    list_diffs,
    list_locations,
    parse_object,
    read_text,
)
from corral.runner.vendors import codex_work
from corral.runner.vendors.codex_calls import find_arguments
from corral.runner.vendors.default import (
    NEW_STEP,
    AsyncForm,
    CommandFacts,
    HomePath,
    Mark,
    SharedCommand,
    Vendor,
)
from corral.runner.vendors.providers import (
    AWS,
    ISOLATED,
    PROVIDERS,
    Endpoint,
    Header,
    select_variables,
)
from corral.runner.vendors.session_files import (
    SESSION_ID,
    SessionFile,
    find_first_prompt,
    find_last_prompt,
    is_same_folder,
    read_entries,
    read_prompt,
)
from corral.runner.vendors.settings_files import read_settings
from corral.runner.vendors.work_signs import Review, Sign, TurnFailed

NAME: Final = "@agentclientprotocol/codex-acp"
_HOME: Final = ("CODEX_HOME", ".codex")
_ERRORS = ("{", "unexpected status", "stream disconnected", "exceeded retry", "Codex ran out")
_TURN_FAILED: Final = "Codex turn failed."
_QUOTA_CODE: Final = "-32003 "  # since adapter 2.14, which sends no `codexErrorInfo` with it
_OF_SUBAGENT: Final = {"corral": "subagent"}
_REVIEW_ID: Final = "guardian_assessment:"
_REVIEW_FAILED: Final = "Automatic approval review failed: "
_EXIT_CODE: Final = "1001 "
_DIFF_MAX_BYTES: Final = 1024 * 1024  # the adapter leaves out a larger one
_OUTSIDE_SANDBOX: Final = "It runs outside Codex's sandbox."
_MAYBE_OUTSIDE_SANDBOX: Final = "It may run outside Codex's sandbox."
_SESSIONS: Final = "sessions/*/*/*"
_ANCESTORS_MAX: Final = 200
_PROVIDER_KEYS: Final = ("name", "base_url", "env_key", "wire_api")
_SETTINGS: Final = "CORRAL_CODEX_SETTINGS"  # for the launcher, separated by spaces
_SHELL_FOLDERS: Final = ("/bin", "/usr/bin", "/run/current-system/sw/bin")
_SHELL_CALL: Final = re.compile(r"(/\S*)/(?:ba|z)?sh -l?c (.+)", re.DOTALL)
# A part of a quoted word, in which a shell would expand nothing.
_LITERAL: Final = re.compile(r"""'([^']*)'|"((?:[^"\\$`]|\\["\\$`])*+)"|([\w+./:@\]-]++)""")
_WORD: Final = re.compile(f"(?:{_LITERAL.pattern})++")
_LAUNCHER_NAME: Final = "codex-launcher"
# The adapter has no way to pass settings to Codex, except for naming another program. The
# script runs the Codex that the adapter would have run: the operator's CODEX_PATH, the default that
# a package's wrapper gives that variable, or the copy in the adapter's npm package.
#
# A wrapper can be a binary, as in nixpkgs. So `read_default` runs it without CODEX_PATH, and has
# Node.js report the variable and exit before it loads the adapter. The operator's whole command
# may do more than start the adapter, and is repeated only if nothing else has a Codex.
_LAUNCHER: Final = r"""#!/bin/sh
set -f
for setting in $CORRAL_CODEX_SETTINGS; do set -- "$@" -c "$setting"; done
codex=$CORRAL_CODEX_PATH
adapter=$CORRAL_CODEX_ADAPTER
agent_command=$CORRAL_CODEX_COMMAND
unset CODEX_PATH CORRAL_CODEX_PATH CORRAL_CODEX_ADAPTER CORRAL_CODEX_COMMAND CORRAL_CODEX_SETTINGS

read_default() {
  report="import{writeSync}from'fs';writeSync(3,process.env.CODEX_PATH||'');process.exit()"
  NODE_OPTIONS="--import=data:text/javascript,$report" "$@" 3>&1 </dev/null >/dev/null 2>&1
}

[ -n "$codex" ] || [ -z "$adapter" ] || codex=$(read_default "$adapter")
if [ -z "$codex" ]; then
  node=/proc/$PPID/exe
  bundled=$("$node" -e '
for (const word of fs.readFileSync(process.argv[1], "utf8").split("\0").slice(1, -1)) {
  try {
    const adapter = require("module").createRequire(fs.realpathSync(word));
    console.log(adapter.resolve("@openai/codex/bin/codex.js"));
    break;
  } catch {}
}' "/proc/$PPID/cmdline" </dev/null)
  [ -z "$bundled" ] || exec "$node" "$bundled" "$@"
  codex=$(eval "read_default $agent_command")
fi
codex=${codex:-codex}
if ! command -v "$codex" >/dev/null; then
  echo "cannot find Codex at $codex; set CODEX_PATH" >&2
  exit 127
fi
exec "$codex" "$@"
"""
# From the launcher, from an adapter without its npm dependency, and for a wrong CODEX_PATH.
_NOT_FOUND: Final = re.compile(
    r"cannot find Codex at|(Cannot find module '|Missing optional dependency )@openai/codex"
    r"|Codex.{0,40} could not be started \(.*(ENOENT|EACCES)"
)


class Codex(Vendor):
    keyword = "codex"
    agent_names = ("codex-acp",)
    provider = "openai"
    program = "codex-acp"
    has_own_sandbox = True
    login_arguments = ("cli", "login", "--device-auth")
    login_step = "set OPENAI_API_KEY, or run `codex login --device-auth` as the agent's user"
    shared_commands = (SharedCommand("/logout"),)
    server_variables = "OPENAI_BASE_URL|CODEX_CONFIG|CODEX_HOME|MODEL_PROVIDER"
    account_variables = r"(OPENAI|CODEX)_\w+|MODEL_PROVIDER|DEFAULT_AUTH_REQUEST"
    cloud_variables: ClassVar = {"amazon-bedrock": AWS}
    key_settings = (
        HomePath("", "/etc/codex", "config.toml"),
        HomePath(*_HOME, "config.toml"),
        HomePath(*_HOME, ".env"),
    )
    key_sign = r"(?i)model_provider|credentials_store|AUTH_REQUEST|(OPENAI|CODEX)_\w*(KEY|TOKEN)"
    login_files = (HomePath(*_HOME, "auth.json"),)
    notes = tuple(
        HomePath(*_HOME, name) for name in ("AGENTS.md", "AGENTS.override.md", "memories")
    )
    instructions = (
        ".codex/AGENTS.md",
        ".codex/AGENTS.override.md",
        ".codex/skills",
        ".agents/skills",
    )
    project_files = (".codex/config.toml", ".codex/rules")
    session_root = HomePath(*_HOME, "")
    handoff_version_min = "2.0.0"
    session_variable = "CODEX_THREAD_ID"
    plain_options = (
        "Yes, proceed",
        "No, and tell Codex what to do differently",
        "No, provide feedback",
    )
    spend_meters = ("spend_cap",)
    launchers = (_LAUNCHER_NAME,)
    key_methods: ClassVar = {"api-key": ("CODEX_API_KEY", "OPENAI_API_KEY")}
    program_argument = "app-server"
    wants_subagent_sessions = True
    _has_failed = False
    _error_text = ""

    def __init__(self, name: str = "", version: str = "") -> None:
        super().__init__(name, version)
        is_recent = self.version is not None and self.version >= (2, 13)
        self.keeps_interrupted_calls = self.reports_all_calls and is_recent
        self.has_goals = name == NAME
        self.pursues_goals_alone = name == NAME
        self._subagents = codex_work.Subagents()
        self._message_id: object = None

    def outlives_prompt(self, request: Mapping[str, Any]) -> bool:
        return str(request.get("sessionId")) in self._subagents.titles

    def translate_child_update(
        self, session_id: object, update: dict[str, Any]
    ) -> dict[str, Any] | None:
        is_work = update.get("sessionUpdate") in (
            "tool_call",
            "tool_call_update",
            "subagent_update",
        )
        if not is_work or str(session_id) not in self._subagents.titles:
            return None
        return update | {"_meta": as_object(update.get("_meta")) | _OF_SUBAGENT}

    def read_work(self, update: Mapping[str, Any]) -> list[Sign]:
        is_text = update.get("sessionUpdate") == "agent_message_chunk"
        if is_text and self._has_failed and (error := self.find_hidden_error(update)):
            return [TurnFailed(error)]
        return codex_work.read_update(update)

    def has_read_result(self, session_file: Path, call_id: str) -> bool:
        return codex_work.is_collected(session_file, call_id)

    def is_program_lost(self, text: str, data: Mapping[str, Any]) -> bool:
        return text.startswith(_EXIT_CODE) and "restartable" in data

    def begin_prompt(self) -> None:
        self._has_failed = False
        self._error_text = ""

    def is_planning(self, options: Mapping[str, str]) -> bool:
        return options.get("collaboration_mode") == "plan"  # after `/plan`

    def translate_update(self, update: dict[str, Any]) -> dict[str, Any]:
        match update.get("_meta"):
            case {"codex": {"threadStatus": {"type": "active" | "systemError" as status}}}:
                self._has_failed = status == "systemError"
        if update.get("sessionUpdate") == "subagent_update":
            return self._subagents.translate(update)
        if update.get("sessionUpdate") == "agent_message_chunk":
            self._error_text = self.find_hidden_error(update) or ""
        # Only a turn's last message is its answer, and a wait for a command is no reported call.
        message_id = update.get("messageId") or self._message_id
        if update.get("sessionUpdate") == "agent_message_chunk" and message_id != self._message_id:
            self._message_id = message_id
            return update | {NEW_STEP: True}
        return _unwrap_command(update)

    def complete_tool_call(self, tool_call: dict[str, Any]) -> dict[str, Any]:
        return _unwrap_command(tool_call)

    def explain_command(
        self, tool_call: Mapping[str, Any], environment: Mapping[str, str], session_id: object
    ) -> CommandFacts:
        """Never say that a command stays in the sandbox: a script can compute its arguments."""
        raw_input = as_object(tool_call.get("rawInput"))
        command = raw_input.get("command")
        if tool_call.get("kind") != "execute" or not command or "url" in raw_input:
            return CommandFacts()
        arguments: dict[str, str] = {}
        session_id = str(session_id).rpartition(":")[2]  # a subagent's ends in its own thread's
        if isinstance(command, str) and SESSION_ID.fullmatch(str(session_id)):
            root = self.locate_sessions(environment)
            if files := self.list_session_files(root, str(session_id)):
                arguments = find_arguments(files[0], command)
        is_outside = arguments.get("sandbox_permissions") == "require_escalated"
        warning = _OUTSIDE_SANDBOX if is_outside else _MAYBE_OUTSIDE_SANDBOX
        return CommandFacts(arguments.get("justification", ""), warning)

    def find_hidden_error(self, last_chunk: Mapping[str, Any]) -> str | None:
        """Return a model's error, which Codex reports as a last chunk without an id."""
        text = "" if "messageId" in last_chunk else read_text(last_chunk).strip()
        has_failed = self._has_failed or text.startswith(_ERRORS)
        return text if has_failed and self.name == NAME else None

    def find_error_text(self, data: Mapping[str, Any]) -> str:
        """Adapter 2.18 follows that chunk with an error, where 2.14 ends the prompt cleanly."""
        return self._error_text if data.get("message") == _TURN_FAILED else ""

    def list_sessions(self, root: Path, folder: Path) -> Iterator[SessionFile]:
        seen = set()
        for path in sorted(root.glob(f"{_SESSIONS}/rollout-*.jsonl"), reverse=True):
            header = _read_header(path)
            session_id = str(header.get("id"))
            is_subagent = isinstance(header.get("source"), dict)
            if is_subagent or session_id in seen or not SESSION_ID.fullmatch(session_id):
                continue
            seen.add(session_id)
            if is_same_folder(header.get("cwd"), folder):
                yield SessionFile(session_id, path)

    def list_session_files(self, root: Path, session_id: str) -> list[Path]:
        """Include the parents of a fork, which keeps its earlier turns there."""
        files: list[Path] = []
        wanted = [session_id]
        while wanted and len(files) < _ANCESTORS_MAX:
            name = f"rollout-*{wanted.pop()}*.jsonl*"
            matches = {*root.glob(f"{_SESSIONS}/{name}"), *root.glob(f"archived_sessions/{name}")}
            for path in sorted(matches.difference(files), reverse=True):
                files.append(path)
                parent = str(as_object(_read_header(path).get("history_base")).get("thread_id"))
                if SESSION_ID.fullmatch(parent):
                    wanted.append(parent)
        return files

    def read_title(self, path: Path) -> str:
        return find_first_prompt(path, _read_prompt)

    def read_last_prompt(self, path: Path) -> str:
        return find_last_prompt(path, _read_prompt)

    def read_folder(self, path: Path) -> str:
        return str(_read_header(path).get("cwd") or "")

    def list_resume_arguments(self, session_id: str, environment: Mapping[str, str]) -> list[str]:
        """Repeat the adapter's provider. Codex's shared daemon would outlive the terminal."""
        config = parse_object(environment.get("CODEX_CONFIG", ""))
        name = config.get("model_provider")
        provider = as_object(as_object(config.get("model_providers")).get(str(name)))
        settings = {f"model_providers.{name}.{key}": provider.get(key) for key in _PROVIDER_KEYS}
        arguments = ["cli", "resume", "--no-daemon"]
        for key, value in {"model_provider": name, **settings}.items():
            # A URL with a login or a query may hold a secret, which must stay out of argv.
            if isinstance(value, str) and "@" not in value and "?" not in value:
                arguments += ["-c", f"{key}={json.dumps(value)}"]
        return [*arguments, session_id]

    def prepare_launch(
        self, command: Sequence[str], environment: dict[bytes, bytes], folder: Path
    ) -> None:
        """With a key, have Codex keep its login in memory.

        Otherwise it prefers `auth.json` to the key, and a login overwrites that file. A provider
        with its own key is no alternative: Codex resumes no session of another provider.
        """
        is_codex = b"INITIAL_AGENT_MODE" in environment or any("codex" in word for word in command)
        has_key = environment.get(b"OPENAI_API_KEY") or environment.get(b"CODEX_API_KEY")
        if not (is_codex and (has_key or ISOLATED.encode() in environment)):
            return
        if has_key:
            environment[_SETTINGS.encode()] = b"cli_auth_credentials_store=ephemeral"
        launcher = folder / _LAUNCHER_NAME
        temporary = launcher.with_suffix(f".{os.getpid()}")  # runners can share the folder
        temporary.write_text(_LAUNCHER, encoding="ascii")
        temporary.chmod(0o700)
        temporary.replace(launcher)
        environment[b"CORRAL_CODEX_PATH"] = environment.get(b"CODEX_PATH", b"")
        adapter = next((word for word in command if Path(word).name == self.program), "")
        environment[b"CORRAL_CODEX_ADAPTER"] = os.fsencode(adapter)
        environment[b"CORRAL_CODEX_COMMAND"] = os.fsencode(shlex.join(command))
        environment[b"CODEX_PATH"] = bytes(launcher)

    def list_endpoints(self, environment: Mapping[str, str]) -> list[Endpoint]:
        config = parse_object(environment.get("CODEX_CONFIG", ""))
        logins = PROVIDERS[self.provider].list_keys(environment) or [""]
        endpoints = []
        if url := config.get("openai_base_url"):
            endpoints += [Endpoint(str(url), name) for name in logins]
        for custom in map(as_object, as_object(config.get("model_providers")).values()):
            names = [str(custom.get("env_key", ""))]
            if custom.get("requires_openai_auth") and "env_key" not in custom:
                names = logins
            if url := custom.get("base_url"):
                headers = tuple(_list_headers(custom, environment))
                endpoints += [Endpoint(str(url), name, extra_headers=headers) for name in names]
        return endpoints

    def name_cloud(self, environment: Mapping[str, str]) -> str:
        chosen = _read_chosen_provider(environment)
        return f"the provider {chosen}" if chosen in self.cloud_variables else ""

    def select_model_endpoints(
        self, endpoints: Sequence[Endpoint], environment: Mapping[str, str]
    ) -> list[Endpoint]:
        config = parse_object(environment.get("CODEX_CONFIG", ""))
        chosen = _read_chosen_provider(environment)
        if chosen != "openai":
            url = as_object(as_object(config.get("model_providers")).get(chosen)).get("base_url")
        elif not (url := config.get("openai_base_url")):
            return super().select_model_endpoints(endpoints, environment)
        return [endpoint for endpoint in endpoints if endpoint.url == url]

    def adapt_to_isolation(self, command: Sequence[str], environment: dict[str, str]) -> list[str]:
        """Its provider keeps its name, or it would refuse the sessions from before."""
        settings = ["features.plugins=false", "analytics.enabled=false"]
        settings += ["features.statsig_gates=false", "check_for_update_on_startup=false"]
        config = parse_object(environment.get("CODEX_CONFIG", ""))
        url = str(config.get("openai_base_url") or environment.get("OPENAI_BASE_URL", "")).strip()
        if url and "?" not in url:  # a query may hold a secret
            settings.append(f"openai_base_url={url}")
        if "CORRAL_CODEX_COMMAND" in environment:
            environment[_SETTINGS] = " ".join([environment.get(_SETTINGS, ""), *settings])
        # The terminal program takes arguments, which the adapter ignores.
        is_named = any(Path(word).name == self.program for word in command)
        return [f"--config={setting}" for setting in settings if is_named]

    def explain_missing_program(self, error: str) -> str:
        if _NOT_FOUND.search(error):
            return "Codex was not found; the operator must install it, or name it in CODEX_PATH"
        return ""

    def read_key_settings(self, environment: Mapping[str, str], folder: Path) -> list[str]:
        given = [environment.get(name, "") for name in ("CODEX_CONFIG", "MODEL_PROVIDER")]
        return [*super().read_key_settings(environment, folder), *given]

    def list_account_variables(self, environment: Mapping[str, str], folder: Path) -> list[str]:
        names: list[object] = []
        for text in self.read_key_settings(environment, folder):
            config = parse_object(text)
            with contextlib.suppress(ValueError, RecursionError):
                config = _parse_toml(text)
            for custom in map(as_object, as_object(config.get("model_providers")).values()):
                names.append(custom.get("env_key"))
                names += as_object(custom.get("env_http_headers")).values()
        patterns = [name for name in names if isinstance(name, str) and name.isidentifier()]
        return [*super().list_account_variables(environment, folder), *patterns]

    def list_model_keys(self, environment: Mapping[str, str], folder: Path) -> list[str]:
        config: dict[str, Any] = {}
        for file in self.key_settings:
            with contextlib.suppress(ValueError):
                config |= _parse_toml(read_settings(file.locate_folder(environment) / file.name))
        config |= parse_object(environment.get("CODEX_CONFIG", ""))
        chosen = environment.get("MODEL_PROVIDER") or str(config.get("model_provider"))
        custom = as_object(as_object(config.get("model_providers")).get(chosen))
        if variable := custom.get("env_key"):
            return select_variables(re.escape(str(variable)), environment)
        return super().list_model_keys(environment, folder)

    def find_marks(self, item: Mapping[str, Any]) -> Iterator[Mark]:
        match item.get("_meta"):
            case {"codex": {"isSecret": True}}:
                yield Mark.SECRET
            case {"codex": {"error": {"willRetry": True}}}:
                yield Mark.RETRY
            # The adapter's 1.x sends the phase. Its 2.14 does so only to JetBrains' client.
            case {"codex": {"phase": "commentary"}}:
                yield Mark.COMMENTARY
            case {"codex": {"phase": "final_answer"}}:
                yield Mark.FINAL_ANSWER
            case {"corral": "subagent"}:
                yield Mark.SUBAGENT
        if item.get("kind") == "think" and item.get("title") == "Compact conversation":
            yield Mark.COMPACTION

    def read_async_form(self, request: Mapping[str, Any]) -> AsyncForm | None:
        """Recognise `request_user_input_async`.

        A response with answers would start a turn outside any prompt, and `cancel` would tell
        the model that nobody has answered.
        """
        if as_object(as_object(request.get("_meta")).get("codex")).get("delivery") != "async":
            return None
        fields = as_object(as_object(request.get("requestedSchema")).get("properties"))
        questions = []
        for key, value in fields.items():
            if key.endswith("_note"):
                continue
            field = as_object(value)
            options = map(as_object, as_list(field.get("oneOf")))
            # Only the option that the adapter adds has a description.
            items = [
                f"- {option.get('title')}" for option in options if "description" not in option
            ]
            questions.append("\n".join([str(field.get("title")), *items]))
        return AsyncForm("\n\n".join(questions), {"action": "accept", "content": {}})

    def find_moves(self, tool_call: Mapping[str, Any]) -> dict[str, str]:
        """Pair the diffs, which have the new paths, with the locations, which have the old ones."""
        diffs = {diff["path"]: diff for diff in list_diffs(tool_call)}
        locations = list_locations(tool_call)
        sources = [path for path in locations if path not in diffs]
        targets = [path for path in diffs if path not in locations]
        is_marked = all("kind" in as_object(diff.get("_meta")) for diff in diffs.values())
        if is_marked and not targets:
            return _pair_neighbours(locations, list_diffs(tool_call))
        if is_marked and len(sources) == len(targets):
            return dict(zip(sources, targets, strict=True))
        return {}

    def read_review(self, update: Mapping[str, Any]) -> Review | None:
        """A failed review is `denied` too, but only a verdict has a level of risk."""
        if _REVIEW_ID not in str(update.get("toolCallId")):
            return None
        event = as_object(update.get("rawOutput") or update.get("rawInput"))
        review = as_object(event.get("review"))
        call_id = str(event.get("targetItemId"))
        rationale = str(review.get("rationale"))
        match review.get("status"):
            case "approved":
                return Review(is_approved=True)
            case "timedOut":
                return Review(error="the review timed out", call_id=call_id)
            case "denied" if not review.get("riskLevel") and rationale.startswith(_REVIEW_FAILED):
                return Review(error=rationale.removeprefix(_REVIEW_FAILED), call_id=call_id)
            case "denied" | "aborted":
                return Review()
        return None

    def read_error_code(self, text: str, data: Mapping[str, Any]) -> str:
        if text.startswith(_QUOTA_CODE):
            return "usageLimitExceeded"
        return str(data.get("codexErrorInfo") or data.get("reason") or "")


def _unwrap_command(call: dict[str, Any]) -> dict[str, Any]:
    """Reduce adapter 2.18's `/bin/bash -lc 'make all'` to `make all`.

    The model can name any program as its shell. So one outside the system's folders and the
    runner's `PATH` stays in sight, and so does a call with anything besides its script.
    """
    arguments = as_object(call.get("rawInput"))
    match = _SHELL_CALL.fullmatch(str(arguments.get("command")))
    if not match or match[1] not in (*_SHELL_FOLDERS, *os.get_exec_path()):
        return call
    word = match[2]
    script = "".join(
        single + re.sub(r"\\(.)", r"\1", double) + bare
        for single, double, bare in _LITERAL.findall(word if _WORD.fullmatch(word) else "")
    )
    if not script.strip():
        return call
    title = {"title": script} if call.get("title") == word else {}  # the adapter left its quotes
    return call | title | {"rawInput": arguments | {"command": script}}


def _parse_toml(text: str) -> dict[str, Any]:
    import tomllib  # here, because the runners of other agents load this module too

    return tomllib.loads(text)


def _pair_neighbours(locations: list[str], diffs: list[dict[str, Any]]) -> dict[str, str]:
    """Since adapter 2.14, a move's new path follows its old one in the locations."""
    kinds: dict[str, object] = {}
    for diff in diffs:
        kind = as_object(diff.get("_meta")).get("kind")
        if kinds.setdefault(diff["path"], kind) != kind:
            return {}  # a path with two changes is listed once, so a neighbour may be unrelated
    moves = {}
    for source, target in pairwise(locations):
        is_pair = source not in kinds and kinds.get(target) == "update"
        if is_pair and not _may_be_two_changes(source, target):
            moves[source] = target
    return moves


def _may_be_two_changes(source: str, target: str) -> bool:
    """Whether `source` may lack a diff for its size, and `target` be edited in place."""
    with contextlib.suppress(OSError, ValueError):
        return Path(source).stat().st_size > _DIFF_MAX_BYTES and Path(target).exists()
    return False


def _read_prompt(entry: Mapping[str, Any]) -> str:
    match entry.get("payload"):
        case {"item": {"type": "UserMessage", "content": content}}:
            return read_prompt(content)
        case {"type": "user_message", "message": str(text)}:
            return text
    return ""


def _read_header(path: Path) -> dict[str, Any]:
    return as_object(next(read_entries(path), {}).get("payload"))


def _read_chosen_provider(environment: Mapping[str, str]) -> str:
    """Return the name of the model provider that the variables choose."""
    config = parse_object(environment.get("CODEX_CONFIG", ""))
    return str(environment.get("MODEL_PROVIDER") or config.get("model_provider") or "openai")


def _list_headers(provider: Mapping[str, Any], environment: Mapping[str, str]) -> Iterator[Header]:
    for name, value in as_object(provider.get("http_headers")).items():
        yield Header(name, str(value).strip(), "CODEX_CONFIG")
    for name, variable in as_object(provider.get("env_http_headers")).items():
        yield Header(name, environment.get(str(variable), "").strip(), str(variable))
