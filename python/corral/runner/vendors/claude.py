"""Claude Code, behind its ACP adapter."""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar, Final

from corral.core.shapes import as_list, as_object, read_text
from corral.runner.vendors import claude_branches, claude_shell, claude_streams, claude_work
from corral.runner.vendors.default import (
    HOST_SERVER,
    HOST_TOOL,
    SHELL_FOLDER,
    CommandFacts,
    HomePath,
    Mark,
    SharedCommand,
    Vendor,
)
from corral.runner.vendors.providers import (
    AWS,
    AZURE,
    GOOGLE_CLOUD,
    ISOLATED,
    PLACEHOLDER,
    PROVIDERS,
    Endpoint,
    select_variables,
)
from corral.runner.vendors.session_files import (
    SESSION_ID,
    SessionFile,
    Visit,
    find_first_prompt,
    find_last_prompt,
    is_same_folder,
    read_entries,
    read_prompt,
)
from corral.runner.vendors.work_signs import Review, Sign, Turn

NAME: Final = "@agentclientprotocol/claude-agent-acp"
SHARED_RULES: Final = ".claude/settings.json"
LOCAL_RULES: Final = ".claude/settings.local.json"
_HOME: Final = ("CLAUDE_CONFIG_DIR", ".claude")
_HOME_RULE: Final = re.compile(r"(?!Bash)(\w+)\(~(/.*)")
_KEY_END_CHARS: Final = 20  # by which Claude recognises an approved key
_MEMORY_SWITCH: Final = b"CLAUDE_CODE_DISABLE_AUTO_MEMORY"
# WebFetch first asks api.anthropic.com about the host, whatever the base URL is.
_NO_PREFLIGHT: Final = {"skipWebFetchPreflight": True}
# With a base URL, it makes titles and summaries with its main model unless this names another.
_CHEAP_MODEL_VARIABLE: Final = "ANTHROPIC_DEFAULT_HAIKU_MODEL"
_CHEAP_MODEL: Final = "claude-haiku-5-5"  # what the preset's version uses without a base URL
# An older version has another, and also turns its tool search off.
_OLDER_DEFAULTS: Final = {
    _CHEAP_MODEL_VARIABLE: "claude-haiku-4-5-20251001",
    "ENABLE_TOOL_SEARCH": "true",
}
_FALLBACK_TITLE: Final = "Auto mode unavailable"
_FALLBACK_NOTICE: Final = (
    "\n\n> **Auto mode unavailable:** the selected model does not support Auto mode; "
    "using Accept edits instead.\n\n"
)
_NO_VERDICT: Final = re.compile(r"(Classifier|Auto mode( is)?) unavailable")
# Its words for a call that the check cannot judge. An error of the check's server may still pass.
_NEVER_A_VERDICT: Final = re.compile(
    r"(?<!\(error\)), so auto mode.*is a hard failure|does not run for this session"
)
_OWN_TEXTS: Final = ("<command-", "<local-command-", "<bash-", "<task-", "[Request interrupted")
# The adapter reports each argument once it is written. No tool can run with only these.
_INSUFFICIENT_ARGUMENTS: Final = {
    "Agent": ("description", "subagent_type"),
    "Bash": ("description", "timeout", "run_in_background"),
    "Edit": ("file_path", "old_string", "replace_all"),
    "Glob": (),
    "Grep": (),
    "NotebookEdit": ("notebook_path", "cell_id", "cell_type"),
    "Read": (),
    "WebFetch": (),
    "WebSearch": (),
    "Write": ("file_path",),
}
_TRUE: Final = ("1", "true", "yes", "on")
# The variable that selects each cloud, and a pattern for its credentials.
_CLOUD_KEYS: Final = {
    "CLAUDE_CODE_USE_BEDROCK": r"AWS_(\w*(KEY|TOKEN)\w*|PROFILE)",
    "CLAUDE_CODE_USE_FOUNDRY": "ANTHROPIC_FOUNDRY_API_KEY",
    "CLAUDE_CODE_USE_VERTEX": "GOOGLE_APPLICATION_CREDENTIALS",
}


class Claude(Vendor):
    keyword = "claude"
    agent_names = ("claude-agent-acp", "claude-code-acp")
    provider = "anthropic"
    program = "claude-agent-acp"
    login_arguments = ("--cli", "auth", "login")
    login_step = "set ANTHROPIC_API_KEY, or CLAUDE_CODE_OAUTH_TOKEN from `claude setup-token`"
    omits_command_input = True
    program_argument = "--input-format"
    commands_outlive_program = True
    shared_commands = (
        SharedCommand(
            "/plugins?|/marketplace",
            reads="|help|(market(place)? )?(list|ls)( .*)?",
            changes=r"(market(place)? )?(install|i|uninstall|add|remove|rm|enable|disable|update)"
            r"( \S+)?( -.*)?",
        ),
        SharedCommand("/config|/settings", reads="", changes=r"\S+=.*"),
        SharedCommand("/mcp", reads="|reconnect( .*)?"),
        SharedCommand("/autocompact|/output-style", reads=""),  # they write settings files
        SharedCommand("/auto-mode-setup", reads="", changes="--.*"),
        SharedCommand("/remote-control|/rc|/login|/logout|/design-(login|consent|revoke)"),
        SharedCommand("/design", reads="(?!(login|consent|revoke)\\b).*"),
    )
    session_root = HomePath(*_HOME, "")
    handoff_version_min = "0.53.0"
    session_variable = "CLAUDE_CODE_SESSION_ID"
    setup_file = ".claude.json"
    server_variables = (
        r"ANTHROPIC_\w*(URL|HEADERS|MODEL|PROJECT_ID|RESOURCE)|CLAUDE_CODE_USE_\w+"
        "|AWS_REGION|CLOUD_ML_REGION"
    )
    account_variables = r"ANTHROPIC_\w+|_?CLAUDE_(?!ENV_FILE)\w+|XDG_CONFIG_HOME"
    cloud_variables: ClassVar = {
        "CLAUDE_CODE_USE_(BEDROCK|MANTLE|ANTHROPIC_AWS)": AWS,
        "CLAUDE_CODE_USE_FOUNDRY": AZURE,
        "CLAUDE_CODE_USE_(VERTEX|ANTHROPIC_GOOGLE)": GOOGLE_CLOUD,
    }
    key_settings = (
        HomePath(*_HOME, "settings.json"),
        HomePath(*_HOME, "settings.local.json"),
        HomePath(_HOME[0], "", setup_file),
        HomePath("", "/etc/claude-code", "managed-settings.json"),
    )
    key_sign = (
        "apiKeyHelper|primaryApiKey|"
        r"CLAUDE_CODE_(USE_|OAUTH|API_KEY)|ANTHROPIC_(?!BASE_URL|\w*MODEL)"
    )
    login_files = (HomePath(*_HOME, ".credentials.json"),)
    subscription_sign = '"claudeAiOauth"'
    notes = tuple(HomePath(*_HOME, name) for name in ("CLAUDE.md", "projects/*/memory", "rules"))
    rules_file = SHARED_RULES
    instructions = (
        ".claude/CLAUDE.md",
        ".claude/rules",
        ".claude/commands",
        ".claude/skills",
        ".agents/skills",
    )
    spend_meters = ("monthly_cap",)
    project_files = (".mcp.json", "CLAUDE.local.md")
    plan_exits: ClassVar = {
        "exit-plan-default": "default",
        "exit-plan-accept-edits": "acceptEdits",
        "exit-plan-auto": "auto",
        "exit-plan-bypass": "bypassPermissions",
    }

    def __init__(self, name: str = "", version: str = "") -> None:
        super().__init__(name, version)
        self.marks_own_cycles = name == NAME
        self.reports_cost_after_cancel = name == NAME
        self.has_goals = name == NAME
        self._is_recent = self.version is not None and self.version >= (0, 117)
        self.keeps_interrupted_calls = self.reports_all_calls and self._is_recent
        self._shell = claude_shell.Shell()
        self._streams = claude_streams.Streams()
        if self.version and name.endswith(f"/{self.program}"):
            if self.version <= (0, 52):
                self.resets_cost = True
            elif self.version >= (0, 101):
                self.resets_cost = False

    def outlives_prompt(self, request: Mapping[str, Any]) -> bool:
        return self.name == NAME  # the request may come from background work

    def translate_update(self, update: dict[str, Any]) -> dict[str, Any]:
        if self._shell.folder:
            update = update | {SHELL_FOLDER: self._shell.folder}
        return self._streams.mark_replacement(update)

    def explain_command(
        self, tool_call: Mapping[str, Any], environment: Mapping[str, str], session_id: object
    ) -> CommandFacts:
        call_id = str(tool_call.get("toolCallId"))
        return CommandFacts(folder=self._shell.folder_by_call.pop(call_id, ""))

    def lacks_input(self, update: Mapping[str, Any]) -> bool:
        if update.get("status", "pending") != "pending" or update.get("content"):
            return False
        match update:
            case {"_meta": {"claudeCode": {"toolName": str(tool)}}, "rawInput": dict(written)}:
                insufficient = _INSUFFICIENT_ARGUMENTS.get(tool)
                return insufficient is not None and set(written).issubset(insufficient)
        return False

    def describe_session(
        self, environment: Mapping[str, str], *, has_timers: bool
    ) -> dict[str, object]:
        if self.name != NAME:
            return {}
        options: dict[str, object] = {}
        wanted = [*claude_work.WANTED_MESSAGES, *claude_shell.WANTED_MESSAGES]
        if self._is_recent:  # an older adapter would drop CLAUDE_MODEL_CONFIG for these
            options["settings"] = claude_work.SETTINGS
            options["includeHookEvents"] = True
            wanted += claude_streams.WANTED_MESSAGES
        if _is_behind_proxy(environment):
            settings = as_object(options.get("settings")) or _read_model_settings(environment)
            options["settings"] = settings | _NO_PREFLIGHT
        variables: dict[str, str] = {}
        if ISOLATED in environment:
            options["allowedTools"] = [f"mcp__{HOST_SERVER}__{HOST_TOOL}"]
            if not self._is_recent:
                variables = self._select_defaults(_OLDER_DEFAULTS, environment)
        if not has_timers:
            variables |= claude_work.NO_TIMERS
        if variables:
            options["env"] = variables
        extension = {"emitRawSDKMessages": wanted, "options": options}
        return {"_meta": {"claudeCode": extension}}

    def translate_notification(self, method: str, params: Mapping[str, Any]) -> list[Sign]:
        if method != claude_work.SDK_MESSAGE:
            return []
        message = as_object(params.get("message"))
        self._shell.read_message(message)
        self._streams.read_message(message)
        return claude_work.read_sdk_message(message)

    def read_work(self, update: Mapping[str, Any]) -> list[Sign]:
        if "cost" in update and self._is_recent:  # only a timer's turn ends without an origin
            return [] if "_claude/origin" in as_object(update.get("_meta")) else [Turn.WAS_TIMED]
        return claude_work.read_tool_response(update)

    def is_program_lost(self, text: str, data: Mapping[str, Any]) -> bool:
        return "Claude Agent process exited" in text

    def list_inert_arguments(self, tool_call: Mapping[str, Any]) -> tuple[str, ...]:
        is_bash = tool_call.get("name", "Bash") == "Bash"  # older adapters send no name
        is_titled = tool_call.get("title") == as_object(tool_call.get("rawInput")).get("command")
        return ("description",) if self.name == NAME and is_bash and is_titled else ()

    def list_sessions(self, root: Path, folder: Path) -> Iterator[SessionFile]:
        # Claude replaces punctuation and shortens long names, so two folders can share one.
        pattern = re.sub("[^A-Za-z0-9]+", "*", f"{str(folder)[:100]}/")
        for path in root.glob(f"projects/{pattern}/*.jsonl"):
            if SESSION_ID.fullmatch(path.stem) and is_same_folder(self.read_folder(path), folder):
                yield SessionFile(path.stem, path)

    def list_session_files(self, root: Path, session_id: str) -> list[Path]:
        files = list(root.glob(f"projects/*/{session_id}.jsonl"))
        beside = [file.with_suffix("") for file in files]  # subagents, and long tool results
        return files + [folder for folder in beside if folder.is_dir()]

    def read_title(self, path: Path) -> str:
        entries = list(read_entries(path, tail=True))
        for key in ("customTitle", "aiTitle"):
            titles = [entry[key] for entry in entries if key in entry]
            if titles and titles[-1]:
                return str(titles[-1]).replace(" (fork)", "")
        return find_first_prompt(path, _read_prompt)

    def read_last_prompt(self, path: Path) -> str:
        return find_last_prompt(path, _read_prompt)

    def read_folder(self, path: Path) -> str:
        return next((str(entry["cwd"]) for entry in read_entries(path) if "cwd" in entry), "")

    def read_saved_cost(self, path: Path) -> float | None:
        return claude_branches.read_saved_cost(path) if self.resets_cost is False else None

    def find_visit(self, path: Path) -> Visit | None:
        return claude_branches.find_visit(path)

    def ends_in_terminal(self, path: Path) -> bool:
        return claude_branches.ends_in_terminal(path)

    def keeps_own_turns(self, fork: Path, visit: Visit) -> bool:
        return not visit.own_reply or claude_branches.read_last_reply(fork) == visit.own_reply

    def answer_setup(self, stored: str, environment: Mapping[str, str]) -> str:
        """Skip the introduction and its login, and approve the key, which Enter would reject."""
        try:
            before = as_object(json.loads(stored))
        except ValueError, RecursionError:
            return ""
        after = before | {"hasCompletedOnboarding": True}
        key_end = environment.get("ANTHROPIC_API_KEY", "").strip()[-_KEY_END_CHARS:]
        answers = as_object(before.get("customApiKeyResponses"))
        if key_end and key_end not in as_list(answers.get("rejected")):
            after["customApiKeyResponses"] = answers | {"approved": [key_end]}
        return "" if after == before else json.dumps(after, indent=2)

    def list_resume_arguments(self, session_id: str, environment: Mapping[str, str]) -> list[str]:
        settings = ["--settings", json.dumps(_NO_PREFLIGHT)] if ISOLATED in environment else []
        return ["--cli", *settings, "--resume", session_id]

    def spell_out_defaults(
        self, environment: Mapping[str, str], keyed: Sequence[Endpoint]
    ) -> dict[str, str]:
        return self._select_defaults({_CHEAP_MODEL_VARIABLE: _CHEAP_MODEL}, environment)

    def _select_defaults(
        self, defaults: Mapping[str, str], environment: Mapping[str, str]
    ) -> dict[str, str]:
        """The operator's gateway or variable wins. Its settings files override variables anyway."""
        if not self._calls_anthropic(environment):
            return {}
        return {name: value for name, value in defaults.items() if not environment.get(name)}

    def _calls_anthropic(self, environment: Mapping[str, str]) -> bool:
        return PROVIDERS[self.provider].is_direct(environment) and not _find_cloud(environment)

    def describe_proxy_losses(self, environment: Mapping[str, str]) -> list[str]:
        if not self._calls_anthropic(environment):
            return []
        loss = "An organisation's server-managed settings for Claude do not apply"
        return [f"{loss}; copy any deny rules to ~/{SHARED_RULES}."]

    def adapt_to_isolation(self, command: Sequence[str], environment: dict[str, str]) -> list[str]:
        environment.setdefault("CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC", "1")
        environment.setdefault("CLAUDE_ENV_FILE", str(Path(__file__).with_name("claude_env.sh")))
        environment["CORRAL_NODE_OPTIONS"] = environment.get("NODE_OPTIONS", "")
        return []

    def merge_rules(self, given: str, own: str, user_home: Path) -> str:
        imported = _parse_rules(given, user_home)
        if not any(imported.values()):
            return ""
        try:
            settings = as_object(json.loads(own))
        except ValueError, RecursionError:
            settings = {}
        permissions = as_object(settings.get("permissions"))
        for kind, rules in imported.items():
            permissions[kind] = [*as_list(permissions.get(kind)), *rules]
        return json.dumps(settings | {"permissions": permissions}, indent=2) + "\n"

    def configure_memory(self, environment: dict[bytes, bytes], *, shared: bool) -> None:
        if shared:
            environment[_MEMORY_SWITCH] = b"0"
        else:
            environment.setdefault(_MEMORY_SWITCH, b"1")

    def list_subscription_tokens(self, environment: Mapping[str, str]) -> list[str]:
        names = select_variables("CLAUDE_CODE_OAUTH_TOKEN", environment)
        return names or [name for name in environment if "sk-ant-oat" in environment[name]]

    def name_cloud(self, environment: Mapping[str, str]) -> str:
        switches = select_variables("|".join(self.cloud_variables), environment)
        turned_on = [name for name in switches if environment[name].strip().lower() in _TRUE]
        return turned_on[0] if turned_on else ""

    def list_model_keys(self, environment: Mapping[str, str], folder: Path) -> list[str]:
        if switch := _find_cloud(environment):
            return select_variables(_CLOUD_KEYS[switch], environment) or [switch]
        return super().list_model_keys(environment, folder)

    def find_marks(self, item: Mapping[str, Any]) -> Iterator[Mark]:
        meta = as_object(item.get("_meta"))
        if as_object(meta.get("_claude/origin")).get("kind") in claude_work.OWN_ORIGINS:
            yield Mark.OWN_CYCLE_END
        if as_object(meta.get("claudeCode")).get("parentToolUseId"):
            yield Mark.SUBAGENT
        if as_object(meta.get("claudeCode")).get("toolName") in ("Agent", "Task"):
            yield Mark.DELEGATION
        if item.get("kind") == "think" and item.get("title") == "Compact conversation":
            yield Mark.COMPACTION
        if "messageId" not in item and read_text(item) == _FALLBACK_NOTICE:
            yield Mark.MODE_FALLBACK
        if item.get("sessionUpdate") == "notice" and item.get("title") == _FALLBACK_TITLE:
            yield Mark.MODE_FALLBACK
        is_isolated = as_object(item.get("rawInput")).get("isolation")
        if is_isolated or item.get("title") in ("EnterWorktree", "ExitWorktree"):
            yield Mark.DIRECTORY_CHANGE

    def read_description(self, tool_call: Mapping[str, Any]) -> str:
        match tool_call.get("rawInput"):
            case {"command": _, "command_description": str(alias)}:
                return super().read_description(tool_call).strip() or alias
        return super().read_description(tool_call)

    def read_error_code(self, text: str, data: Mapping[str, Any]) -> str:
        return str(data.get("errorKind") or "")

    def read_review(self, update: Mapping[str, Any]) -> Review | None:
        """It reports only denials."""
        tool = as_object(as_object(update.get("_meta")).get("claudeCode"))
        denial = as_object(tool.get("toolResponse"))
        if update.get("status") != "failed" or denial.get("decisionReasonType") != "classifier":
            return None
        error = f"{denial.get('decisionReason')}: {denial.get('message')}"
        if _NO_VERDICT.match(error) and not _NEVER_A_VERDICT.search(error):
            return Review(error=error)
        return Review()

    def read_limit(self, update: Mapping[str, Any]) -> tuple[str, object] | None:
        match as_object(update.get("_meta")).get("_claude/rateLimit"):  # not in a first prompt
            case {"status": "rejected", **limit}:
                return str(limit.get("rateLimitType") or ""), limit.get("resetsAt")
            case {}:
                return "", None
        return None


def _find_cloud(environment: Mapping[str, str]) -> str:
    """Return the variable that selects a cloud instead of Anthropic's API, or nothing."""
    for switch in _CLOUD_KEYS:
        if environment.get(switch, "").lower() in _TRUE:
            return switch
    return ""


def _is_behind_proxy(environment: Mapping[str, str]) -> bool:
    """Whether it is isolated, or has the placeholder of the NixOS modules' `apis`."""
    return ISOLATED in environment or PLACEHOLDER in environment.values()


def _read_model_settings(environment: Mapping[str, str]) -> dict[str, Any]:
    """Return what an older adapter takes from CLAUDE_MODEL_CONFIG only if it gets no settings."""
    try:
        config = as_object(json.loads(environment.get("CLAUDE_MODEL_CONFIG", "")))
    except ValueError, RecursionError:
        return {}  # the adapter reports an invalid value
    keys = ("modelOverrides", "availableModels")
    return {key: config[key] for key in keys if config.get(key) is not None}


def _read_prompt(entry: Mapping[str, Any]) -> str:
    text = read_prompt(as_object(entry.get("message")).get("content"))
    is_own = entry.get("isMeta") or entry.get("isCompactSummary") or text.startswith(_OWN_TEXTS)
    return text if entry.get("type") == "user" and not is_own else ""


def _parse_rules(text: str, user_home: Path) -> dict[str, list[str]]:
    """Return the deny and ask rules. One for `~` is repeated with the path of the user's home."""
    settings = json.loads(text) if text.strip() else {}
    permissions = (settings.get("permissions") or {}) if isinstance(settings, dict) else None
    if not isinstance(permissions, dict):
        raise TypeError("the settings and their `permissions` must be objects")
    homes = dict.fromkeys((user_home, user_home.resolve()))
    rules_by_kind = {}
    for kind in ("deny", "ask"):
        rules = permissions.get(kind) or []
        if not (isinstance(rules, list) and all(isinstance(rule, str) for rule in rules)):
            raise TypeError(f"permissions.{kind} must be a list of strings")
        absolute_rules = []
        for rule in rules:
            if match := _HOME_RULE.fullmatch(rule):
                tool, rest = match.groups()
                absolute_rules += [f"{tool}(/{home}{rest}" for home in homes]
        rules_by_kind[kind] = rules + absolute_rules
    return rules_by_kind
