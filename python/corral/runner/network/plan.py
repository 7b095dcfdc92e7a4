"""What the operator lets an isolated agent reach, and what one of its processes gets of that."""

from dataclasses import dataclass, replace
from pathlib import Path
from typing import ClassVar, Final, NamedTuple, Self

from corral.runner.network.spec import MeterSpec
from corral.runner.protocol.forge_route import ForgeRoute, Upstream

PROXY_PORT: Final = 61080  # above Linux's ephemeral ports. The APIs get the following ones.
LOGIN_SUFFIX: Final = ".login"  # this file exists once `corral sandbox --login` has succeeded
REFUSALS_SUFFIX: Final = ".refused"
NODE_PRELOAD: Final = Path("/run/quiet_proxy.cjs")  # inside the sandbox


@dataclass(frozen=True, kw_only=True)
class NetworkPlan:
    """Hosts have the form `[*.]HOST[:PORT]`."""

    __pydantic_config__: ClassVar = {"extra": "forbid"}

    records: Path  # with a suffix, each of the agent's files that no sandbox sees
    hosts: tuple[str, ...] = ()
    closed: tuple[str, ...] = ()  # for commands that have no key from which to derive them
    provider: str = ""  # to which the agent can log in
    may_ask: bool = True
    uses_login: bool = True  # only the owner's home has it
    proxy_only: tuple[str, ...] = ()  # those of `hosts` that get no address inside
    askable: tuple[str, ...] | None = None  # if set, a chat can grant only these
    # If some project has a token: those of `hosts` that only other projects' remotes open.
    of_remotes: tuple[str, ...] | None = None

    def narrow_for_token(self) -> Self:
        """Return the network of a process that works in a project with a token."""
        hosts = tuple(host for host in self.hosts if host not in (self.of_remotes or ()))
        return replace(self, hosts=hosts)


@dataclass(frozen=True, kw_only=True)
class ForgePlan:
    """Where the token in `variable` goes; see `ForgeRoute`. With a `problem`, it goes nowhere."""

    variable: str
    problem: str = ""
    kind: str = ""
    url: str = ""
    repository: str = ""
    base: str = ""
    remotes: tuple[str, ...] = ()
    upstreams: dict[str, Upstream] | None = None
    followed: Upstream | None = None  # the one of them where the next clone should start
    upstream_urls: dict[str, list[str]] | None = None


class Egress(NamedTuple):
    """A process without one has no proxy, and reaches nothing."""

    granted: Path | None = None  # the record of the hosts that its conversation was granted
    refused: Path | None = None  # where its proxy lists what it refuses
    uses_keys: bool = True
    logs_in: bool = False
    api_errors: Path | None = None  # where its proxy records the errors of a model's API
    forge: ForgeRoute | None = None
    meter: MeterSpec | None = None  # without one, as in a terminal, no call is counted or refused
