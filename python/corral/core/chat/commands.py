"""The table of chat commands. `!help`, the manual's table and the parser are made from it.

A new command is one row here, and one handler: in `bridge.intake.notices.command_replies` if the
bridge answers it, or in `runner.acp.session.command_handlers` if an ACP runner does.
"""

from dataclasses import dataclass
from enum import Enum, StrEnum, auto
from typing import Final


class Follows(Enum):
    """What may follow a command's name."""

    NOTHING = auto()
    ARGUMENT = auto()  # a few words, on the message's only line
    TEXT = auto()  # the rest of the message, which the command uses itself
    LIST = auto()  # likewise, also after punctuation, as in "!issue: 12"
    ANYTHING = auto()  # likewise, even without a space: "!stop, please"
    REQUEST = auto()
    CORRECTION = auto()  # a request, perhaps after a colon or a comma
    WORD_AND_REQUEST = auto()
    LINE_AND_REQUEST = auto()  # the argument is the rest of the line


class Handler(Enum):
    """Who runs a command."""

    BRIDGE = auto()
    RUNNER = auto()  # an ACP runner; a script or an A2A agent gets the command as text
    AGENT = auto()  # the coding agent itself, which gets the command with all that follows


class AgentKind(StrEnum):
    """What runs behind a gateway, as its card says."""

    ACP = "acp"
    CHAT = "chat"  # the built-in chat agent
    OTHER = "other"


class Group(StrEnum):
    """The headings of `!help`, in order. The first has no heading."""

    BASICS = ""
    REQUESTS = "Your requests"
    SCHEDULES = "Later"
    SETTINGS = "This conversation"
    WORK = "The work"
    ROOM = "This room"


NOT_RUN: Final = "Your request was not run."  # follows the reply of a command before it that failed

_EVERY_AGENT: Final = frozenset(AgentKind)
_ACP: Final = frozenset({AgentKind.ACP})
_ACP_AND_CHAT: Final = frozenset({AgentKind.ACP, AgentKind.CHAT})
_TAKE_REQUEST: Final = (
    Follows.REQUEST,
    Follows.CORRECTION,
    Follows.WORD_AND_REQUEST,
    Follows.LINE_AND_REQUEST,
)


@dataclass(frozen=True, kw_only=True, eq=False)
class Command:
    """One row. Its `name` is stored in the ledger, so it never changes."""

    spellings: tuple[str, ...]
    bare_spellings: tuple[str, ...] = ()  # these count only as the whole message
    follows: Follows = Follows.NOTHING
    handler: Handler = Handler.BRIDGE
    agents: frozenset[AgentKind] = _EVERY_AGENT  # for which it does something
    is_instant: bool = False  # it does not wait for its sender's running turn
    is_for_any_sender: bool = False  # nor for anybody else's, because it only reads
    needs_process: bool = False  # the runner starts the agent for it
    leaves_session: bool = False  # the conversation may go on in another session or project
    group: Group
    usage: str = ""  # how `!help` writes it; by default its first spelling
    help: str
    is_in_help: bool = True  # the manual lists it anyway

    @property
    def name(self) -> str:
        return self.spellings[0][1:]

    @property
    def takes_request(self) -> bool:
        return self.follows in _TAKE_REQUEST

    @property
    def is_setting(self) -> bool:
        """Whether it chooses a value that a request on the next line depends on."""
        return self.follows is Follows.LINE_AND_REQUEST

    def format_usage(self) -> str:
        return self.usage or f"`{self.spellings[0]}`"


CANCEL: Final = Command(
    spellings=("!cancel", "!stop"),
    bare_spellings=("/cancel", "/stop"),
    follows=Follows.ANYTHING,
    group=Group.BASICS,
    usage="`stop` or `!stop`",
    help="stop your request, or else your background work; `!stop all` stops all your work",
)
NEW: Final = Command(
    spellings=("!new",),
    follows=Follows.REQUEST,
    group=Group.BASICS,
    help="start a new conversation",
)
RETRY: Final = Command(
    spellings=("!retry",),
    follows=Follows.TEXT,
    group=Group.BASICS,
    help="run a failed request again",
)
STATUS: Final = Command(
    spellings=("!status",),
    group=Group.REQUESTS,
    help="show what runs and what waits",
)
NOW: Final = Command(
    spellings=("!now",),
    follows=Follows.CORRECTION,
    agents=_ACP,
    group=Group.REQUESTS,
    usage="`!now TEXT`",
    help="correct your running request",
)
SCHEDULE: Final = Command(
    spellings=("!schedule",),
    follows=Follows.TEXT,
    group=Group.SCHEDULES,
    usage="`!schedule in 2h TEXT`",
    help="ask later, or regularly",
)
SCHEDULES: Final = Command(
    spellings=("!schedules",),
    follows=Follows.TEXT,
    group=Group.SCHEDULES,
    help="list the schedules",
)
UNSCHEDULE: Final = Command(
    spellings=("!unschedule",),
    follows=Follows.TEXT,
    group=Group.SCHEDULES,
    usage="`!unschedule ID`",
    help="remove a schedule",
)
MODEL: Final = Command(
    spellings=("!model",),
    follows=Follows.LINE_AND_REQUEST,
    handler=Handler.RUNNER,
    agents=_ACP_AND_CHAT,
    needs_process=True,
    group=Group.SETTINGS,
    help="show the model, and any others to choose",
)
EFFORT: Final = Command(
    spellings=("!effort",),
    follows=Follows.LINE_AND_REQUEST,
    handler=Handler.RUNNER,
    agents=_ACP,
    needs_process=True,
    group=Group.SETTINGS,
    help="show or choose how hard it thinks",
)
MODE: Final = Command(
    spellings=("!mode",),
    follows=Follows.LINE_AND_REQUEST,
    handler=Handler.RUNNER,
    agents=_ACP,
    is_instant=True,
    needs_process=True,
    group=Group.SETTINGS,
    help="show or choose what it may do without asking",
)
USAGE: Final = Command(
    spellings=("!usage",),
    follows=Follows.ARGUMENT,
    handler=Handler.RUNNER,
    agents=_ACP_AND_CHAT,
    is_instant=True,
    is_for_any_sender=True,
    group=Group.SETTINGS,
    help="show the tokens used, and the cost",
)
# Some agents clear by themselves, but `session/load` then brings the conversation back.
CLEAR: Final = Command(
    spellings=("/clear", "/new", "/reset"),
    follows=Follows.REQUEST,
    handler=Handler.RUNNER,
    agents=_ACP_AND_CHAT,
    leaves_session=True,
    group=Group.SETTINGS,
    help="clear the agent's history",
    is_in_help=False,
)
COMPACT: Final = Command(
    spellings=("/compact",),
    follows=Follows.TEXT,
    handler=Handler.AGENT,
    agents=_ACP,
    group=Group.SETTINGS,
    help="have the agent shorten its history",
    is_in_help=False,
)
PLAN: Final = Command(
    spellings=("/plan",),
    follows=Follows.REQUEST,
    handler=Handler.AGENT,
    agents=_ACP,
    group=Group.SETTINGS,
    help="ask for a plan, if the agent has this command",
    is_in_help=False,
)
PROJECT: Final = Command(
    spellings=("!project", "!projects"),
    follows=Follows.WORD_AND_REQUEST,
    handler=Handler.RUNNER,
    agents=_ACP,
    leaves_session=True,
    group=Group.WORK,
    usage="`!project NAME`",
    help="work in a project (alone, it lists them)",
)
DIFF: Final = Command(
    spellings=("!diff",),
    follows=Follows.ARGUMENT,
    handler=Handler.RUNNER,
    agents=_ACP,
    is_instant=True,
    is_for_any_sender=True,
    group=Group.WORK,
    help="show the changes",
)
ISSUE: Final = Command(
    spellings=("!issue",),
    follows=Follows.LIST,
    agents=_ACP,
    group=Group.WORK,
    usage="`!issue 12 15`",
    help="turn each issue into a pull request",
)
ISSUES: Final = Command(
    spellings=("!issues",),
    follows=Follows.LIST,
    agents=_ACP,
    group=Group.WORK,
    help="list the issue tasks",
)
DROP: Final = Command(
    spellings=("!drop",),
    follows=Follows.LIST,
    agents=_ACP,
    group=Group.WORK,
    usage="`!drop 12`",
    help="stop an issue's task, get its patch, and delete its clones",
)
PULLS: Final = Command(
    spellings=("!pulls",),
    agents=_ACP,
    group=Group.WORK,
    help="list the open pull requests",
)
HANDOFF: Final = Command(
    spellings=("!handoff", "!hand-off"),
    follows=Follows.ARGUMENT,
    handler=Handler.RUNNER,
    agents=_ACP,
    leaves_session=True,
    group=Group.WORK,
    help="continue a session from your terminal",
)
TAKEBACK: Final = Command(
    spellings=("!takeback",),
    follows=Follows.ARGUMENT,
    handler=Handler.RUNNER,
    agents=_ACP,
    is_instant=True,
    group=Group.WORK,
    help="take this conversation back from a terminal",
)
AGENTS: Final = Command(
    spellings=("!agents",),
    group=Group.ROOM,
    help="list the agents that you may use",
)
HELP: Final = Command(
    spellings=("!help",),
    group=Group.ROOM,
    help="show what this agent can do",
    is_in_help=False,
)

# Every row above, in order.
COMMANDS: Final = tuple(row for row in tuple(globals().values()) if isinstance(row, Command))
BY_NAME: Final = {command.name: command for command in COMMANDS}
BY_SPELLING: Final = {
    spelling: command
    for command in COMMANDS
    for spelling in (*command.spellings, *command.bare_spellings)
}
