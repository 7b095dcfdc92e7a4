"""The model of `sources.json`: an agent's sources, with their runners, limits and Redis keys.

Parsing is strict. An unknown or repeated key, a wrong type or a value out of range is an error that
starts with the key's path (`sources.a2a.read_count: …`). Models are immutable.
A field with a `Flag` is also an option of `corral up`.
"""

import os
import re
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Literal, Self

from pydantic import AfterValidator, BaseModel, ConfigDict, Field, model_validator

from corral.core.flag import Flag
from corral.core.system import sockets
from corral.core.wire import attachments
from corral.cowboy.branch_settings import BranchPrefix, Follow
from corral.cowboy.cost_settings import ModelPrice, TaskCostMax
from corral.cowboy.label_settings import IssueLabel, IssueOwner
from corral.cowboy.strictjson import KeyPathError, Problem, RefusedError, parse, read_text
from corral.runner.protocol.names import (
    BRANCH_PREFIX,
    DEFAULT_PROJECT,
    NAME_PART,
    NAME_PATTERN,
    is_name,
)

FILE_NAME = "sources.json"
FILE_MAX_BYTES = 1024 * 1024
VERSION = 1
GROUP = "cowboy"
OUTBOX_GROUP = "source"  # the outbox reader's group; not configurable
SOURCES_MAX = 64
# A prompt or a reply travels base64-encoded in one runner frame of at most 16 MiB.
PAYLOAD_CEILING_BYTES = 8 * 1024 * 1024
ENVIRONMENT_MAX = 128
ARGUMENTS_MAX = 256
ARGUMENT_MAX_CHARS = 32_000  # at most 128,000 bytes: Linux allows 128 KiB per string
# TAMQ accepts 8 KiB; the rest is for the turn id and the reply instructions.
WAKE_CONTENT_MAX_BYTES = 7 * 1024
# A session's reply travels base64-encoded in one control frame of at most 1 MiB.
SESSION_REPLY_MAX_BYTES = 512 * 1024

# Variables that the runner sets itself cannot be configured.
ENVIRONMENT_PATTERN = r"^(?!CORRAL_|TRACEPARENT$)[A-Za-z_][A-Za-z0-9_]{0,127}$"
PROGRAM_PATTERN = r"^(/|[^/]+$)"
_NO_NUL_PATTERN = r"^[^\u0000]*$"


def _name(value: str) -> str:
    if not is_name(value):
        raise ValueError("a name is 1 to 31 of a-z, 0-9 and '-', and begins with a letter")
    return value


def _version(value: int) -> int:
    if value != VERSION:
        raise ValueError(f"the file has version {value}, this cowboy reads version {VERSION}")
    return value


def _no_nul(value: str) -> str:
    if "\0" in value:
        raise ValueError("must not contain a NUL character")
    return value


def _environment_name(value: str) -> str:
    if re.fullmatch(ENVIRONMENT_PATTERN, value) is None or value.endswith("\n"):
        raise ValueError("invalid or reserved variable name (the runner sets CORRAL_*)")
    return value


def _socket_path(value: str) -> str:
    if not value.startswith("/") or len(os.fsencode(value)) > sockets.PATH_MAX_BYTES:
        raise ValueError(f"must be an absolute path of at most {sockets.PATH_MAX_BYTES} bytes")
    return value


def _absolute_path(value: str) -> str:
    if not value.startswith("/"):
        raise ValueError("must be an absolute path")
    return value


def _inner_path(value: str) -> str:
    path = Path(value)
    has_forbidden_part = any(part in ("..", ".git", "~") for part in path.parts)
    if path.is_absolute() or not path.parts or has_forbidden_part:
        raise ValueError("must be a relative path inside the repository, such as .env")
    return value


def _command(value: tuple[str, ...]) -> tuple[str, ...]:
    if value and re.match(PROGRAM_PATTERN, value[0]) is None:
        raise KeyPathError(("0",), "must be an absolute path, or a name to look up in PATH")
    return value


Name = Annotated[str, AfterValidator(_name), Field(json_schema_extra={"pattern": NAME_PATTERN})]
Text = Annotated[
    str,
    Field(max_length=ARGUMENT_MAX_CHARS, json_schema_extra={"pattern": _NO_NUL_PATTERN}),
    AfterValidator(_no_nul),
]
EnvironmentName = Annotated[str, AfterValidator(_environment_name)]
_Command = Annotated[
    tuple[Text, ...],
    Field(min_length=1, max_length=ARGUMENTS_MAX, description="Program and arguments."),
    AfterValidator(_command),
]
_Transcriber = Annotated[
    Annotated[tuple[Text, ...], Field(max_length=ARGUMENTS_MAX), AfterValidator(_command)] | None,
    Field(
        description="Command that gets an audio file's path as its last argument, and prints the "
        "text. An empty list says that the agent reads audio files itself."
    ),
    Flag("--transcriber", "transcribe voice notes with this; it gets a path", metavar="COMMAND"),
]
_TranscriberVariables = Annotated[
    tuple[Text, ...],
    Field(
        max_length=ENVIRONMENT_MAX,
        description="Names of the agent's variables that the transcriber gets too, such as a key.",
    ),
]
_TranscriberTimeout = Annotated[
    int, Field(ge=1, le=86_400, description="Time limit for transcribing one message.")
]
_AudioMax = Annotated[int, Field(ge=1, le=86_400, description="Longer audio is not transcribed.")]


class AckPolicy(StrEnum):
    """When an inbox entry is acknowledged: at dispatch, or together with its reply."""

    DISPATCH = "dispatch"
    REPLY = "reply"


class OnInterrupt(StrEnum):
    """The policy for a turn whose run ended with an unknown outcome."""

    NOTIFY = "notify"
    RESUME = "resume"
    HOLD = "hold"


class _Model(BaseModel):
    model_config = ConfigDict(extra="forbid", frozen=True, strict=True)


_Prices = Annotated[
    dict[Text, ModelPrice],
    Field(max_length=256, description="Prices that replace the list prices, by model name."),
]


class ExecRunner(_Model):
    """Runs a program per turn: prompt on standard input, reply on standard output, no shell."""

    kind: Literal["exec"]
    command: _Command
    output: Literal["text", "json"] = Field(
        default="text", description="Whether the output is the reply, or a JSON envelope of it."
    )
    environment: dict[EnvironmentName, Text] = Field(
        default_factory=dict,
        max_length=ENVIRONMENT_MAX,
        description="Added to the environment of a run. Not for secrets: the file is readable.",
    )
    turn_timeout_s: int = Field(
        default=600, ge=1, le=604_800, description="A run that takes longer is killed."
    )
    reply_max_bytes: int = Field(
        default=65_536, ge=1, le=PAYLOAD_CEILING_BYTES, description="Longest output of a run."
    )
    redact_secrets: bool = Field(
        default=False, description="Replace the program's credentials in its reply and files."
    )
    task_cost_max: TaskCostMax = None
    prices: _Prices = Field(default_factory=dict)
    transcriber: _Transcriber = None
    transcriber_variables: _TranscriberVariables = ()
    transcriber_timeout_s: _TranscriberTimeout = 180
    audio_max_s: _AudioMax = 600


class McpServer(_Model):
    """An MCP server, as in an `.mcp.json`. A file is an absolute path or a systemd credential."""

    type: Literal["stdio", "http", "sse"] | None = Field(
        default=None, description="Transport; null means stdio for `command` and http for `url`."
    )
    command: Text | None = Field(default=None, description="Program of a local server.")
    args: tuple[Text, ...] = Field(
        default=(), max_length=ARGUMENTS_MAX, description="Arguments of the program."
    )
    env: dict[Text, Text] = Field(default_factory=dict, description="Variables; not for secrets.")
    env_files: dict[Text, Text] = Field(
        default_factory=dict, description="Variables, each with the file that holds its value."
    )
    url: Text | None = Field(default=None, description="Address of a remote server.")
    headers: dict[Text, Text] = Field(default_factory=dict, description="Headers; not for secrets.")
    header_files: dict[Text, Text] = Field(
        default_factory=dict, description="Headers, each with the file that holds its value."
    )
    token_file: Text | None = Field(default=None, description="File with a bearer token.")

    @model_validator(mode="after")
    def _has_one_transport(self) -> Self:
        if bool(self.command) == bool(self.url):
            raise KeyPathError(("command",), "set either command or url")
        is_local = bool(self.command)
        for key in ("headers", "header_files", "token_file"):
            if is_local and getattr(self, key):
                raise KeyPathError((key,), "needs url")
        for key in ("args", "env", "env_files"):
            if not is_local and getattr(self, key):
                raise KeyPathError((key,), "needs command")
        is_stdio = self.type == "stdio"
        if self.type is not None and is_stdio != is_local:
            raise KeyPathError(("type",), "stdio needs command; http and sse need url")
        if self.command and re.match(PROGRAM_PATTERN, self.command) is None:
            raise KeyPathError(("command",), "must be an absolute path, or a name in PATH")
        if self.url and not self.url.startswith(("http://", "https://")):
            raise KeyPathError(("url",), "must start with http:// or https://")
        return self


class Project(_Model):
    """A directory that a conversation can choose by name, with `!project`."""

    path: Annotated[Text, AfterValidator(_absolute_path)] = Field(
        description="Absolute path; for `clone`, of a git repository.", examples=["/srv/shop"]
    )
    checkout: Literal["clone", "shared"] = Field(
        default="clone",
        description="`clone` gives each conversation its own clone and branch; with `shared`, all "
        "work in `path`.",
    )
    description: Text = Field(default="", description="Shown in the list of projects.")
    base_branch: Text = Field(
        default="",
        description="Where clones start, such as `main` or `origin/main`; empty for the "
        "repository's current branch, as the server has it.",
    )
    branch_prefix: BranchPrefix = BRANCH_PREFIX
    copy_ignored: tuple[Annotated[Text, AfterValidator(_inner_path)], ...] = Field(
        default=(),
        max_length=100,
        description="Ignored files that each new clone gets, such as `.env`: paths or globs, "
        "relative to `path`. The agent can read them.",
    )
    environment_script: Text = Field(
        default="",
        description="A bash file, absolute or relative to `path`, that is sourced before the agent "
        "starts.",
    )
    check: Annotated[
        Text,
        AfterValidator(str.strip),
        Flag(
            "--project-check",
            "test each of its pull requests with this shell command, such as shop='uv run pytest'",
            metavar="NAME=COMMAND",
        ),
    ] = Field(
        default="",
        description="A shell command that installs what it needs and tests the project. Corral "
        "runs it on each pull request that it follows.",
    )
    check_timeout_s: int = Field(
        default=1800,
        ge=1,
        le=86_400,
        description="Time limit of a check, and of `environment_script` for an issue task or a "
        "follow-up turn.",
    )
    token_env: Annotated[
        EnvironmentName | None,
        Flag(
            "--project-token",
            "push and open pull requests with this token, which it never gets; needs --isolate",
            metavar="NAME=VARIABLE",
        ),
    ] = Field(
        default=None,
        description="The variable with a token for pushes and pull requests, which the agent "
        "never gets. Needs `isolate`.",
    )
    forge: Annotated[
        Literal["github", "gitlab", "gitea"] | None,
        Flag(
            "--project-forge",
            "the kind of your own git server: github, gitlab or gitea, which includes Forgejo",
            metavar="NAME=KIND",
        ),
    ] = Field(default=None, description="For a token on your own server. Forgejo is `gitea`.")
    forge_url: Annotated[
        Text,
        Flag(
            "--project-forge-url",
            "that server's web address, if the remote does not tell",
            metavar="NAME=URL",
        ),
    ] = Field(default="", description="That server's web address, if the remote does not tell.")
    follow: Follow = "notify"
    issue_label: IssueLabel = ""
    issue_owner: IssueOwner = ""
    forge_comments: Annotated[
        bool, Flag("--forge-comments", "keep a comment with its task's state on each issue")
    ] = Field(
        default=False,
        description="With a token: keep one comment with its task's state on each issue, and let a "
        "follow-up turn reply on its pull request. Every reader of the repository sees them.",
    )

    @model_validator(mode="after")
    def _check_clone_settings(self) -> Self:
        for key in ("base_branch", "copy_ignored", "check", "token_env"):
            if getattr(self, key) and self.checkout == "shared":
                raise KeyPathError((key,), 'needs checkout = "clone"')
        if self.branch_prefix != BRANCH_PREFIX and self.checkout == "shared":
            raise KeyPathError(("branch_prefix",), 'needs checkout = "clone"')
        for key in ("issue_label", "forge_comments"):
            if getattr(self, key) and not self.token_env:
                raise KeyPathError((key,), "needs token_env")
        return self


class AcpRunner(_Model):
    """Talks to an Agent Client Protocol agent: one warm process and one session per channel."""

    kind: Literal["acp"]
    command: _Command
    environment: dict[EnvironmentName, Text] = Field(
        default_factory=dict,
        max_length=ENVIRONMENT_MAX,
        description="Added to the agent's environment. Not for secrets: the file is readable.",
    )
    turn_timeout_s: int = Field(
        default=600, ge=1, le=604_800, description="Time limit until a reply or a question."
    )
    reply_max_bytes: int = Field(
        default=65_536, ge=1, le=PAYLOAD_CEILING_BYTES, description="A longer reply becomes a file."
    )
    permissions: Annotated[
        Literal["ask", "deny", "allow"],
        Flag("--permissions", "ask about, deny or allow an ACP agent's tool calls (default: ask)"),
    ] = Field(
        default="ask", description="Ask the sender about each permission request, or decide all."
    )
    approval_timeout_s: int = Field(
        default=600, ge=1, le=86_400, description="An unanswered request is denied after this."
    )
    processes_max: int = Field(
        default=4, ge=1, le=256, description="Agent processes at one time, idle ones included."
    )
    idle_timeout_s: int = Field(
        default=600, ge=1, le=86_400, description="An idle agent process is stopped after this."
    )
    background_timeout_s: Annotated[
        int, Flag("--background-timeout", "stop ACP background work after S seconds", metavar="S")
    ] = Field(
        default=14_400,
        ge=1,
        le=604_800,
        description="With `late_output`: background work is stopped this long after the last turn.",
    )
    background_max: int = Field(
        default=2,
        ge=0,
        le=256,
        description="With `late_output`: processes with background work, beyond `processes_max`.",
    )
    mode: Annotated[
        Text | None, Flag("--mode", "the ACP agent's mode, such as Claude's auto", metavar="NAME")
    ] = Field(
        default=None, description="ACP session mode to select; null keeps the agent's default."
    )
    working_directory: Annotated[Text, AfterValidator(_absolute_path)] | None = Field(
        default=None, description="Absolute path; null gives each channel its own directory."
    )
    allow_always: Annotated[
        bool, Flag("--allow-always", 'let a sender answer "always" to a tool call')
    ] = Field(default=False, description='Let a sender answer "always" to a permission request.')
    auto_continue: Annotated[
        bool, Flag("--auto-continue", "continue a task after a usage limit, outage or kill")
    ] = Field(
        default=False,
        description="Let the bridge retry a request by itself: after a limit, an outage of "
        "the model's server, or a kill or restart while no tool call runs.",
    )
    modes: Annotated[
        tuple[Text, ...], Flag("--allow-mode", "permit this `!mode`; repeatable", metavar="ID")
    ] = Field(
        default=("plan", "read-only"),
        max_length=64,
        description="Modes that a sender may choose with `!mode`, besides the session's own.",
    )
    linked_files: Literal["ignore", "send", "offer"] = Field(
        default="send",
        description="`send` attaches the workspace files that a reply links; `offer` also tells "
        "the agent so.",
    )
    mcp_servers: dict[Text, McpServer] = Field(
        default_factory=dict, max_length=64, description="MCP servers for the agent, by name."
    )
    projects: dict[Name, Project] = Field(
        default_factory=dict, max_length=64, description="Projects that senders may choose."
    )
    default_project: Annotated[
        Name | None,
        Flag("--default-project", "the project in which new conversations start", metavar="NAME"),
    ] = Field(
        default=None,
        description="Project of a new conversation; null starts it in `working_directory`.",
    )
    checkouts_max: int = Field(
        default=20,
        ge=1,
        le=10_000,
        description="Clones at one time. The longest unused one without work makes room.",
    )
    shared_memory: Annotated[
        bool | None, Flag("--shared-memory", "let it keep notes across conversations")
    ] = Field(
        default=None,
        description="Whether the agent may keep notes for its other conversations; null leaves "
        "that to the agent.",
    )
    task_cost_max: TaskCostMax = None
    prices: _Prices = Field(default_factory=dict)
    transcriber: _Transcriber = None
    transcriber_variables: _TranscriberVariables = ()
    transcriber_timeout_s: _TranscriberTimeout = 180
    audio_max_s: _AudioMax = 600

    @model_validator(mode="after")
    def _names_a_project(self) -> Self:
        if DEFAULT_PROJECT in self.projects:
            raise KeyPathError(("projects", DEFAULT_PROJECT), "this name is reserved")
        if self.default_project is not None and self.default_project not in self.projects:
            raise KeyPathError(("default_project",), "must be one of projects")
        return self


class EchoRunner(_Model):
    """Replies with the message itself; for testing."""

    kind: Literal["echo"]
    reply_max_bytes: int = Field(
        default=65_536, ge=1, le=PAYLOAD_CEILING_BYTES, description="Longest reply."
    )


class TamqRunner(_Model):
    """Wakes a live session through TAMQ. The session replies with `cowboy reply`."""

    kind: Literal["tamq"]
    repo: Text = Field(
        min_length=1, description="The repository of the session, as the gita registry names it."
    )
    socket: Annotated[Text, AfterValidator(_socket_path)] = Field(
        description="TAMQ socket of the runner's user.",
        json_schema_extra={"pattern": r"^/[^\u0000]*$"},
    )
    turn_timeout_s: int = Field(
        default=3600, ge=1, le=604_800, description="Timeout for the session's reply."
    )
    reply_max_bytes: int = Field(
        default=65_536, ge=1, le=SESSION_REPLY_MAX_BYTES, description="Longest reply."
    )


Runner = ExecRunner | TamqRunner | EchoRunner | AcpRunner


class AgentLimits(_Model):
    """Limits over all sources of the agent together."""

    turns_concurrent_max: int = Field(
        default=16, ge=1, le=1024, description="Concurrent runs across all sources."
    )


class SourceConfig(_Model):
    """One source: its two streams, how turns run, and limits with their unit in the name."""

    stream: str = Field(
        description="The inbox: `<agent>:<source>:inbox`.",
        json_schema_extra={"pattern": f"^{NAME_PART}:{NAME_PART}:inbox$"},
    )
    outbox: str = Field(
        description="The reply stream: `<agent>:<source>:outbox`.",
        json_schema_extra={"pattern": f"^{NAME_PART}:{NAME_PART}:outbox$"},
    )
    group: Literal["cowboy"] = Field(description="Consumer group of the inbox.")
    consumer: str = Field(
        description="Consumer in that group: `harness-<source>`.",
        json_schema_extra={"pattern": f"^harness-{NAME_PART}$"},
    )
    reclaim_idle_ms: int = Field(
        ge=100, le=86_400_000, description="An entry pending for longer is claimed again."
    )
    read_count: int = Field(ge=1, le=1000, description="Maximum entries per read.")
    ack: AckPolicy = Field(description="Acknowledge at dispatch, or with the reply.")
    on_interrupt: OnInterrupt = Field(
        description="After a run with an unknown outcome: notify the sender, resume the turn, or "
        "hold it for the operator."
    )
    runner: Annotated[Runner, Field(discriminator="kind")] = Field(
        description="The runner that handles the messages."
    )
    block_ms: int = Field(
        default=2000, ge=10, le=30_000, description="How long an idle read waits for an entry."
    )
    backlog_max: int = Field(
        default=1000, ge=1, le=100_000, description="Reading pauses at this many open turns."
    )
    channel_backlog_max: int = Field(
        default=100, ge=1, le=100_000, description="Open turns per channel; more are parked."
    )
    turns_concurrent_max: int = Field(
        default=4, ge=1, le=256, description="Concurrent runs; one per channel."
    )
    dispatch_attempts_max: int = Field(
        default=3, ge=1, le=100, description="Starts of one turn before it is dead-lettered."
    )
    ack_attempts_max: int = Field(
        default=5, ge=1, le=1000, description="Attempts to acknowledge an entry."
    )
    outbox_attempts_max: int = Field(
        default=10,
        ge=1,
        le=1000,
        description="Failed outbox writes before a reply is dead-lettered.",
    )
    content_max_bytes: int = Field(
        default=1_048_576,
        ge=1,
        le=PAYLOAD_CEILING_BYTES,
        description=f"Longest `content`; with `tamq` {WAKE_CONTENT_MAX_BYTES} unless it is less.",
    )
    metadata_max_bytes: int = Field(
        default=1024, ge=64, le=65_536, description="Longest value of any other field."
    )
    trim_interval_ms: int = Field(
        default=1000, ge=10, le=3_600_000, description="Interval between inbox trims."
    )
    retention_h: int = Field(
        default=24, ge=24, le=8760, description="Retention period of finished turns."
    )
    attachments_max_bytes: int = Field(
        default=attachments.FIELD_MAX_BYTES,
        ge=0,
        le=attachments.FIELD_MAX_BYTES,
        description="Longest `corral_attachments` field of a message or a reply.",
    )
    progress: bool = Field(
        default=False, description="Add an `acp` runner's progress to the outbox."
    )
    late_output: Annotated[
        bool, Flag("--late-output", "also without --bridge, let it post unasked")
    ] = Field(
        default=False,
        description="Add posts, and an `acp` agent's output between turns, to the outbox.",
    )
    late_per_hour_max: int = Field(
        default=60, ge=1, le=100_000, description="Posts, and late messages, per channel and hour."
    )
    schedule_tool: bool = Field(
        default=False,
        description="Offer an `acp` agent the schedule tool. Only the bridge applies its requests.",
    )

    @property
    def agent(self) -> str:
        return self.stream.split(":")[0]

    @property
    def source(self) -> str:
        return self.stream.split(":")[1]

    @property
    def content_limit_bytes(self) -> int:
        """The effective content limit, which is lower for `tamq` sources."""
        if isinstance(self.runner, TamqRunner):
            return min(self.content_max_bytes, WAKE_CONTENT_MAX_BYTES)
        return self.content_max_bytes

    @property
    def replies_key(self) -> str:
        """Hash `turn id:slot -> outbox id` of replies that are not recorded yet."""
        return self._beside("replies")

    @property
    def ledger_key(self) -> str:
        """Identity and commit sequence of the ledger that serves this source."""
        return self._beside("ledger")

    @property
    def fence_key(self) -> str:
        """The connection counter, used to reject commands from older connections."""
        return self._beside("fence")

    @property
    def sent_key(self) -> str:
        """The Redis hash of the producer's deduplication keys."""
        return self._beside("sent")

    @property
    def dead_stream(self) -> str:
        """The dead-letter stream."""
        return f"{self.stream}:dead"

    def _beside(self, what: str) -> str:
        return f"{self.stream.removesuffix(':inbox')}:{what}"

    @model_validator(mode="after")
    def _limits_agree(self) -> Self:
        is_explicit = "content_max_bytes" in self.model_fields_set
        if is_explicit and self.content_max_bytes > self.content_limit_bytes:
            raise KeyPathError(
                ("content_max_bytes",),
                f"{self.content_max_bytes} exceeds the size limit of a wake, "
                f"{self.content_limit_bytes}",
            )
        for key in ("read_count", "channel_backlog_max"):
            value = getattr(self, key)
            if value > self.backlog_max:
                default = "" if key in self.model_fields_set else " (the default)"
                raise KeyPathError(
                    (key,), f"{value}{default} is more than backlog_max, {self.backlog_max}"
                )
        return self


class SourcesFile(_Model):
    """The whole file. `sources` maps the source's name to its settings."""

    version: Annotated[
        int, AfterValidator(_version), Field(json_schema_extra={"const": VERSION})
    ] = Field(description="Version of this format.")
    agent: Name = Field(description="The agent that the file belongs to.")
    limits: AgentLimits = Field(
        default_factory=AgentLimits, description="Limits over all sources together."
    )
    sources: dict[Name, SourceConfig] = Field(
        min_length=1, max_length=SOURCES_MAX, description="Settings of each source, by its name."
    )

    @model_validator(mode="after")
    def _names_are_derived(self) -> Self:
        owners: dict[str, str] = {}
        for name, source in self.sources.items():
            for key, stream in (("stream", source.stream), ("outbox", source.outbox)):
                if stream in owners:
                    message = f"the same stream as {owners[stream]}"
                    raise KeyPathError(("sources", name, key), message)
                owners[stream] = f"sources.{name}.{key}"
        for name, source in self.sources.items():
            for key, value, derived in (
                ("stream", source.stream, f"{self.agent}:{name}:inbox"),
                ("outbox", source.outbox, f"{self.agent}:{name}:outbox"),
                ("consumer", source.consumer, f"harness-{name}"),
            ):
                if value != derived:
                    raise KeyPathError(("sources", name, key), f"must be {derived!r}")
        return self


def load_sources(path: Path, *, agent: str | None = None) -> SourcesFile:
    """Read and validate a `sources.json`. If `agent` is given, the file must be that agent's.

    Raises RefusedError (a ConfigError). Its message starts with the offending key's path, or with
    the file's path if the file cannot be read.
    """
    text = read_text(path, max_bytes=FILE_MAX_BYTES)
    hint = f"in {path}; 'cowboy check-config {path}' lists every error"
    try:
        sources = parse_sources(text)
    except RefusedError as error:
        problems = [Problem(fault.path or str(path), fault.message) for fault in error.problems]
        raise RefusedError(problems, hint=hint) from None
    if agent is not None and sources.agent != agent:
        message = f"the file is for {sources.agent!r}, not for {agent!r}"
        raise RefusedError([Problem("agent", message)], hint=hint)
    return sources


def parse_sources(text: str) -> SourcesFile:
    """Validate the text of a `sources.json`. Raises like `load_sources`, without a file name."""
    return parse(SourcesFile, text, unions=(("sources", "*", "runner"),))
