"""The sandbox and the variables of a check: the agent's, without its accounts and its write access.

A check gets a home of its own for package caches, beside the home whose pull request it tests.
"""

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from corral.core.errors import ConfigError
from corral.runner.network import apis
from corral.runner.network.plan import NetworkPlan
from corral.runner.projects.rights import list_private_folders
from corral.runner.protocol.late import POST_SOCKET_VARIABLE
from corral.runner.protocol.names import CHECK_HOME, OWNER_HOME
from corral.runner.protocol.plan import AcpPlan
from corral.runner.replies.redaction import Secrets
from corral.runner.sandbox.confinement import Sandbox
from corral.runner.sandbox.layout import is_within
from corral.runner.storage.directories import make_private
from corral.runner.vendors.providers import ANY_PROVIDER, select_variables
from corral.runner.vendors.registry import VENDORS, find_command_vendor

# In the user's home. They stay hidden even if the settings show them to the agent.
LOGINS: Final = (".ssh", ".netrc", ".git-credentials", ".config/gh", ".config/glab-cli")
_SOCKETS: Final = ("SSH_AUTH_SOCK", POST_SOCKET_VARIABLE)
_CREDENTIALS: Final = "CREDENTIALS_DIRECTORY"
# Variables that name a folder which a tool must write, and which is in the home by default.
_CACHE: Final = re.compile(
    r"(?i)\w*cache\w*|GOPATH|CARGO_(HOME|TARGET_DIR)|GRADLE_USER_HOME|XDG_(DATA|STATE)_HOME"
)
_IDENTITY: Final = "[user]\n\tname = Corral\n\temail = corral@localhost\n"  # some tests commit


class Isolation(NamedTuple):
    sandbox: Sandbox
    variables: dict[str, str]


def plan_isolation(
    plan: AcpPlan, sandbox: Sandbox | None, secret_files: Sequence[Path], project: str, home: str
) -> Isolation:
    """Derive a check's isolation from the owner's sandbox. Raises `ConfigError`."""
    if sandbox is None or sandbox.plan.network is None or sandbox.plan.homes is None:
        raise ConfigError("a check needs an isolated agent")
    name = home or OWNER_HOME
    folder = sandbox.plan.homes.folder / name / CHECK_HOME
    originals = [] if name == OWNER_HOME else list_private_folders(plan.projects.values())
    accounts = _select_accounts(plan, sandbox)
    restricted = sandbox.replace_home(folder, originals).restrict(
        network=_narrow_network(plan, sandbox.plan.network, project),
        private=[*secret_files, *_list_private_paths(plan, accounts, sandbox.plan.user_home)],
        program=plan.command,
    )
    return Isolation(restricted, select_variables_for_check(plan, sandbox) | restricted.variables)


def create_home(home: Path) -> None:
    """Raises `OSError`. Nothing is written into an existing home, which may hold any link."""
    make_private(home.parent)
    if os.path.lexists(home):
        home.chmod(0o700)  # or one run could lock out all later ones
        return
    make_private(home)
    (home / ".gitconfig").write_text(_IDENTITY)


def _narrow_network(plan: AcpPlan, network: NetworkPlan, project: str) -> NetworkPlan:
    """Keep closed what the agent's keys close, although the check has none of them."""
    closed = apis.find_reach(network, plan.command, plan.environment).closed
    if project in plan.forges:
        network = network.narrow_for_token()
    return replace(network, closed=tuple(map(str, closed)), uses_login=False)


def _select_accounts(plan: AcpPlan, sandbox: Sandbox) -> dict[str, str]:
    """Return the variables that hold or choose a model's account."""
    environment = plan.environment
    own = find_command_vendor(plan.command).list_account_variables(environment, sandbox.plan.home)
    names = select_variables("|".join([ANY_PROVIDER, *own]), environment)
    for endpoint in apis.list_endpoints(plan.command, environment):
        names += [endpoint.variable, *(header.variable for header in endpoint.extra_headers)]
    for vendor in VENDORS:
        names += vendor.list_subscription_tokens(environment)
    return {name: environment[name] for name in names if name in environment}


def _list_private_paths(plan: AcpPlan, accounts: Mapping[str, str], user_home: Path) -> list[Path]:
    environment = plan.environment
    signs = {**accounts, "HOME": str(user_home), _CREDENTIALS: environment.get(_CREDENTIALS, "")}
    paths = Secrets(signs).list_files()
    paths += [user_home / name for name in LOGINS]
    paths += [Path(environment[name]) for name in _SOCKETS if environment.get(name)]
    return [path for path in paths if path.is_absolute()]


def select_variables_for_check(plan: AcpPlan, sandbox: Sandbox) -> dict[str, str]:
    """Return the agent's variables that every check gets."""
    accounts = _select_accounts(plan, sandbox)
    unwritable = sandbox.list_changeable()
    keys = Secrets(accounts)
    variables = {}
    for name, value in plan.environment.items():
        if name in accounts or name in (*_SOCKETS, _CREDENTIALS):
            continue
        has_copy_of_key = keys.redact_json(value) != value
        is_agents_cache = False
        if _CACHE.fullmatch(name) and value.startswith("/"):
            is_agents_cache = is_within(Path(os.path.realpath(value)), unwritable)
        if not (has_copy_of_key or is_agents_cache):
            variables[name] = value
    return variables
