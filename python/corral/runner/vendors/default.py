"""The interface of a vendor's module. Its defaults fit any agent that follows ACP."""

import json
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from enum import Enum, IntEnum, auto
from pathlib import Path
from typing import Any, ClassVar, NamedTuple

from corral.runner.vendors.providers import ANY_PROVIDER, PROVIDERS, Endpoint, find_key_provider
from corral.runner.vendors.session_files import SessionFile, Visit
from corral.runner.vendors.settings_files import read_settings
from corral.runner.vendors.work_signs import Review, Sign

# The MCP server and the tool with which an isolated agent asks for hosts.
HOST_SERVER = "corral-network"
HOST_TOOL = "request_hosts"
# Keys that `translate_update` may add to an update.
REPLACED_TEXT = "corral/replacedText"  # the end of the text so far, which the model has abandoned
SHELL_FOLDER = "corral/shellFolder"
NEW_STEP = "corral/newStep"  # the model has done something since its last text, perhaps unreported
# Each vendor's modes, its default one, and a variable that replaces that. NixOS reads it too.
_MODES = json.loads(Path(__file__).with_name("modes.json").read_bytes())


class HomePath(NamedTuple):
    """A file or pattern in the folder that `variable` names, or in `default` below HOME."""

    variable: str
    default: str
    name: str

    def locate_folder(self, environment: Mapping[str, str]) -> Path:
        home = environment.get("HOME") or os.path.expanduser("~")  # noqa: PTH111  never raises
        return Path(environment.get(self.variable) or Path(home, self.default))


class AsyncForm(NamedTuple):
    """A form that the agent does not wait for. Its answer is sent as a message."""

    echo: str  # the same questions in the agent's text
    receipt: dict[str, object]  # the response that closes the form and starts nothing


class CommandFacts(NamedTuple):
    """What a permission request for a command leaves out."""

    reason: str = ""  # in the model's words
    warning: str = ""
    folder: str = ""  # in which it starts


class ModelChange(NamedTuple):
    """The model that a session must change to, or else why a person must choose one."""

    model: str = ""
    problem: str = ""


class SharedCommand(NamedTuple):
    """A command that changes an agent's installation, login or remote access.

    Each field is a regular expression, for text in lower case with single spaces.
    """

    names: str  # with the sign that starts them
    reads: str | None = None  # the arguments with which it changes nothing
    changes: str | None = None  # arguments that show it to be no sentence


class Freedom(IntEnum):
    """What a mode lets an agent do without asking, in rising order."""

    READS = auto()
    ASKS = auto()
    EDITS = auto()
    REVIEWED = auto()  # whatever a model approves
    FULL = auto()


class Mark(Enum):
    """What an update, tool call or form field means beyond ACP."""

    OWN_CYCLE_END = auto()  # of work that the agent started without a prompt
    SUBAGENT = auto()
    DELEGATION = auto()  # the call starts a subagent, which may outlive a cancel
    NO_OUTPUT = auto()
    COMMENTARY = auto()  # the text is a remark on the way to an answer
    FINAL_ANSWER = auto()
    RETRY = auto()  # the model's response has broken off, and the agent asks for it again
    COMPACTION = auto()  # the call shortens the conversation's history
    PLAN_REQUEST = auto()
    MODE_FALLBACK = auto()  # the agent's own notice that it cannot use its automatic mode
    DIRECTORY_CHANGE = auto()
    SECRET = auto()


class Vendor:
    """The quirks of one agent process. `name` and `version` are from its `initialize` response."""

    keyword = ""  # in the names of the vendor's agents
    agent_names: tuple[str, ...] = ()  # of those that report every tool call, without a scope
    program = ""  # the preset's
    login_arguments: tuple[str, ...] = ()  # with which that program logs in without a browser
    login_step = "set its API key, or log in with the agent's own program as its user"
    omits_command_input = False  # it lists slash commands without an `input` that do take one
    plan_exits: ClassVar[Mapping[str, str]] = {}  # the mode after a plan, by the approving option
    shared_commands: tuple[SharedCommand, ...] = ()
    reports_resets = True  # its error at a usage limit can say when that ends

    def __init__(self, name: str = "", version: str = "") -> None:
        self.name = name
        numbers = re.match(r"(\d{1,9})\.(\d{1,9})", version)
        self.version = (int(numbers[1]), int(numbers[2])) if numbers else None
        # ACP requires no reports, so any other agent's silence does not prove that nothing ran.
        self.reports_all_calls = name.lower().rpartition("/")[2] in self.agent_names
        self.marks_own_cycles = False
        self.reports_cost_after_cancel = False
        self.keeps_interrupted_calls = False  # in its history, so that the model can see them
        self.resets_cost: bool | None = None  # it counts from zero in each process; None: unknown

    def outlives_prompt(self, request: Mapping[str, Any]) -> bool:
        """Whether the agent still waits for this permission request or form after its prompt."""
        return False

    def translate_update(self, update: dict[str, Any]) -> dict[str, Any]:
        """Return a `session/update` in ACP's terms."""
        return update

    def lacks_input(self, update: Mapping[str, Any]) -> bool:
        """Whether an update proves that its call cannot run yet, as the model still writes it."""
        return False

    def complete_tool_call(self, tool_call: dict[str, Any]) -> dict[str, Any]:
        """Add what the person who approves a call must see."""
        return tool_call

    def explain_command(
        self, tool_call: Mapping[str, Any], environment: Mapping[str, str], session_id: object
    ) -> CommandFacts:
        return CommandFacts()

    def list_inert_arguments(self, tool_call: Mapping[str, Any]) -> tuple[str, ...]:
        """For the agent's own shell tool, return the arguments that cannot affect what runs."""
        return ()

    def begin_prompt(self) -> None:
        """Forget what the updates have said about the previous prompt."""

    def find_hidden_error(self, last_chunk: Mapping[str, Any]) -> str | None:
        """Return the error's text if a prompt that ended with a clean stop has failed."""
        return None

    def find_error_text(self, data: Mapping[str, Any]) -> str:
        """Return the words of an error whose response has only this `data`, and no cause."""
        return ""

    def is_planning(self, options: Mapping[str, str]) -> bool:
        """Whether a config option other than the mode has it only plan. They are given by id."""
        return False

    @property
    def mode_freedom(self) -> Mapping[str, Freedom]:
        levels = _MODES.get(self.keyword, {}).get("freedom", {})
        return {mode: Freedom[level.upper()] for mode, level in levels.items()}

    def find_default_mode(self, environment: Mapping[str, str]) -> str:
        """Return the mode of a new session without the agent's own settings, if it is known."""
        modes = _MODES.get(self.keyword, {})
        return environment.get(modes.get("variable", "")) or str(modes.get("default", ""))

    # The work that an agent does outside its prompts.

    program_argument = ""  # in the command line of the program that the adapter talks to
    commands_outlive_program = False
    wants_subagent_sessions = False  # nothing else reports a subagent's failure, or stops it
    has_goals = False  # it has `/goal`, and its adapter `_session/goal`
    pursues_goals_alone = False  # by starting turns, also after a session is restored
    may_have_hidden_turn = False  # which it never reports, and which holds up the next prompt

    def has_read_result(self, session_file: Path, call_id: str) -> bool:
        """Whether the model has fetched the result of a command that had outlived its turn."""
        return False

    def describe_session(
        self, environment: Mapping[str, str], *, has_timers: bool
    ) -> dict[str, object]:
        """Return further parameters for every request that opens a session.

        Without `has_timers`, no timer may fire, not even one that the session has stored.
        """
        return {}

    def translate_child_update(
        self, session_id: object, update: dict[str, Any]
    ) -> dict[str, Any] | None:
        """Return a subagent's update as its parent's, if it is about work and no mere text."""
        return None

    def translate_notification(self, method: str, params: Mapping[str, Any]) -> list[Sign]:
        """Return what a notification other than `session/update` says about the agent's work."""
        return []

    def read_work(self, update: Mapping[str, Any]) -> list[Sign]:
        """Return what a `session/update` says about the agent's work."""
        return []

    def is_program_lost(self, text: str, data: Mapping[str, Any]) -> bool:
        """Whether an error says that the program behind the adapter has exited."""
        return False

    # Only a vendor with a `session_root` can hand a session between its terminal and a chat.

    session_root: HomePath | None = None
    handoff_version_min = ""  # of its adapter
    session_variable = ""  # names the session, for a command that is run inside the terminal
    setup_file = ""  # directly in HOME; it has the answers to the terminal's first questions

    def locate_sessions(self, environment: Mapping[str, str]) -> Path:
        return self.session_root.locate_folder(environment) if self.session_root else Path()

    def list_sessions(self, root: Path, folder: Path) -> Iterator[SessionFile]:
        """Yield the sessions that were started in a folder."""
        return iter(())

    def list_session_files(self, root: Path, session_id: str) -> list[Path]:
        """Return the files and folders that a session needs, its own file first."""
        return []

    def read_title(self, path: Path) -> str:
        return ""

    def read_last_prompt(self, path: Path) -> str:
        return ""

    def read_folder(self, path: Path) -> str:
        """Return the folder in which a session was started."""
        return ""

    def read_saved_cost(self, path: Path) -> float | None:
        """Return the cost from which a process that loads a session counts on, if that is known."""
        return None

    def find_visit(self, path: Path) -> Visit | None:
        """Read all of a chat's session. A vendor that allows only one writer finds nothing."""
        return None

    def ends_in_terminal(self, path: Path) -> bool:
        """Whether a terminal wrote a session's last message. This reads only the file's end."""
        return False

    def keeps_own_turns(self, fork: Path, visit: Visit) -> bool:
        """Whether a fork that was made with the visit's parameters has the chat's turns."""
        return True

    def answer_setup(self, stored: str, environment: Mapping[str, str]) -> str:
        """Return the new text of a private home's `setup_file`, or nothing to keep it."""
        return ""

    def list_resume_arguments(self, session_id: str, environment: Mapping[str, str]) -> list[str]:
        """Return the arguments with which the adapter opens its terminal program."""
        return []

    # The model and its credentials. `folder` is where the agent works.

    server_variables = r"\w+_(BASE_URL|API_BASE)"  # a pattern for those that say where a key goes
    key_settings: tuple[HomePath, ...] = ()  # also in a project; each could supply a credential
    key_sign = ""  # a pattern for any such setting or variable; empty if it may need none
    account_variables = ANY_PROVIDER  # a pattern for all that can choose its account or server
    # A pattern for more of them, by a pattern for the setting or variable that selects their cloud.
    cloud_variables: ClassVar[Mapping[str, str]] = {}
    subscription_sign = '"refresh_token"'  # in a login file that has a plan and no API key

    def list_subscription_tokens(self, environment: Mapping[str, str]) -> list[str]:
        """Return the variables that hold the token of a person's plan."""
        return []

    def list_account_variables(self, environment: Mapping[str, str], folder: Path) -> list[str]:
        """Return patterns for the variables that can choose its model's account or server."""
        settings = self.read_key_settings(environment, folder)
        signs = "\n".join([*environment, *settings])
        clouds = [names for sign, names in self.cloud_variables.items() if re.search(sign, signs)]
        return [self.account_variables, *clouds]

    def read_key_settings(self, environment: Mapping[str, str], folder: Path) -> list[str]:
        """Return the text of each place that can name its provider."""
        paths = [file.locate_folder(environment) / file.name for file in self.key_settings]
        paths += [folder / file.default / file.name for file in self.key_settings]
        return [read_settings(path) for path in paths]

    def list_own_dotenv(self, environment: Mapping[str, str], folder: Path) -> list[str] | None:
        """If it takes unset variables from a project's `.env`, return those in its own files."""
        return None

    def list_model_keys(self, environment: Mapping[str, str], folder: Path) -> list[str]:
        """Return the variables with a credential that its model uses, or may use."""
        if self.provider:
            return PROVIDERS[self.provider].list_keys(environment)
        return [
            name for name in environment if find_key_provider(name) and environment[name].strip()
        ]

    def describe_recipient(self, environment: Mapping[str, str], folder: Path) -> list[str]:
        """Return a warning and its next step, if it has no model that somebody has chosen."""
        return []

    def review_model(
        self, current: str, offered: Sequence[str], environment: Mapping[str, str], folder: Path
    ) -> ModelChange | None:
        """Check the model of a session in which no sender has chosen one."""
        return None

    has_own_sandbox = False  # for its commands, which needs user namespaces inside ours

    # In a sandbox with a closed network.

    provider = ""  # of its login, in providers.json
    isolated_files: ClassVar[Mapping[str, bytes]] = {}  # mounted below HOME
    session_store: HomePath | None = None  # for session_stores.py, if it has no `session_root`
    settings_file = ""  # below HOME, for `isolate_settings`

    def list_endpoints(self, environment: Mapping[str, str]) -> list[Endpoint]:
        """Return the model servers in variables that only this vendor's agent reads."""
        return []

    def list_builtin_endpoints(self, environment: Mapping[str, str]) -> list[Endpoint]:
        """Return the servers that it knows by itself, and whose keys no other agent hides."""
        return []

    def name_cloud(self, environment: Mapping[str, str]) -> str:
        """Return the setting that sends its model calls to a cloud such as Bedrock, or nothing."""
        return ""

    def select_model_endpoints(
        self, endpoints: Sequence[Endpoint], environment: Mapping[str, str]
    ) -> list[Endpoint]:
        """Return the endpoints that its model calls can use. The others are for its tools."""
        if not self.provider:
            return list(endpoints)
        return PROVIDERS[self.provider].select_endpoints(endpoints, environment)

    def spell_out_defaults(
        self, environment: Mapping[str, str], keyed: Sequence[Endpoint]
    ) -> dict[str, str]:
        """Return variables that keep its defaults once the `keyed` URLs lead to the proxy."""
        return {}

    def needs_key_selected(self, method: str, environment: Mapping[str, str]) -> bool:
        """Whether the proxy would make it prefer another login to this one of `key_methods`."""
        return False

    def describe_proxy_losses(self, environment: Mapping[str, str]) -> list[str]:
        """Return what the operator must know that it stops doing behind the proxy."""
        return []

    def adapt_to_isolation(self, command: Sequence[str], environment: dict[str, str]) -> list[str]:
        """Make it use the base URLs in the variables, and nothing else. Return more arguments."""
        return []

    def isolate_settings(self, stored: str) -> str:
        """Return the new text of its `settings_file`, or nothing to keep it."""
        return ""

    # A wrapper can hide an agent's name, so the rest is asked of every vendor, for any agent.

    login_files: tuple[HomePath, ...] = ()
    notes: tuple[HomePath, ...] = ()  # which it loads into all of its conversations
    rules_file = ""  # below HOME; a sandbox gets what `merge_rules` takes from it
    instructions: tuple[str, ...] = ()  # and skills, below HOME; never settings or history
    project_files: tuple[str, ...] = ()  # its settings in a repository
    plain_options: tuple[str, ...] = ()  # long names of options that only mean yes or no
    spend_meters: tuple[str, ...] = ()  # the ids of its quota meters that count money
    launchers: tuple[str, ...] = ()  # the files that `prepare_launch` may write
    key_methods: ClassVar[Mapping[str, tuple[str, ...]]] = {}  # each login method's variables

    def prepare_launch(
        self, command: Sequence[str], environment: dict[bytes, bytes], folder: Path
    ) -> None:
        """Change the environment of a new process. Raises `OSError`."""

    def explain_missing_program(self, error: str) -> str:
        """Return the next step if an adapter's error says that it lacks the agent's program."""
        return ""

    def merge_rules(self, given: str, own: str, user_home: Path) -> str:
        """Return the agent's `own` settings with the user's deny and ask rules, if there are any.

        Raises `ValueError` or `TypeError` if the `given` settings are invalid.
        """
        return ""

    def configure_permissions(self, environment: Mapping[str, str], folder: Path) -> dict[str, str]:
        """Return the variables that make it ask in this folder. Raises `ValueError`."""
        return {}

    def configure_memory(self, environment: dict[bytes, bytes], *, shared: bool) -> None:
        """Turn the notes that all conversations share on or off."""

    def find_login_conflict(self, method: str, environment: Mapping[str, str]) -> str:
        """Return why this login method must not be used, or nothing."""
        return ""

    def find_marks(self, item: Mapping[str, Any]) -> Iterator[Mark]:
        return iter(())

    def read_async_form(self, request: Mapping[str, Any]) -> AsyncForm | None:
        return None

    def read_description(self, tool_call: Mapping[str, Any]) -> str:
        """Return the model's words about a command."""
        match tool_call.get("rawInput"):
            case {"command": _, "description": str(description)}:
                return description
        return ""

    def find_moves(self, tool_call: Mapping[str, Any]) -> dict[str, str]:
        """Return the new path for each old one, or an empty one for a deleted file."""
        return {}

    def list_repeated_arguments(self, tool_call: Mapping[str, Any]) -> tuple[str, ...]:
        """Return the arguments that say only what the call's diffs say."""
        return ()

    def read_error_code(self, text: str, data: Mapping[str, Any]) -> str:
        """Return the agent's own code for an error, for `core.failures.classifier`."""
        return ""

    def read_review(self, update: Mapping[str, Any]) -> Review | None:
        """Return what the agent itself, and not its model, reports of an automatic review."""
        return None

    def read_limit(self, update: Mapping[str, Any]) -> tuple[str, object] | None:
        """Return the kind and Unix reset time of a usage limit. Both are empty once it is over."""
        return None
