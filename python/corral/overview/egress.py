"""Doctor checks of the agents' network access on NixOS: denials, host services and API keys."""

import json
import os
import pwd
import re
import socket
import stat
import subprocess
import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from corral.core.errors import CorralError
from corral.core.text import join_first
from corral.overview.lines import Line
from corral.runner.network import refusals
from corral.runner.network.hosts import parse_entries
from corral.runner.network.plan import REFUSALS_SUFFIX
from corral.runner.planning.host_facts import list_isolated, read_facts

CONFIG: Final = Path("/etc/cowboy")
CONNECT_TIMEOUT_S: Final = 2.0
DENIALS_SHOWN_MAX: Final = 5
# Agents choose the URL, so only its host and port are shown.
_DENIAL: Final = re.compile(
    r'Proxying refused on filtered url "(http://)?(?:[^/"@\n]*@)?([A-Za-z0-9.:\[\]-]{1,260})'
)
_JOURNAL: Final = ("journalctl", "--since=-24h", "--lines=10000", "--output=cat", "--no-pager")


def check_egress(variables: Mapping[str, str], within_s: float) -> list[Line]:
    """Run the checks for the allowances in modules/egress/inventory.nix. Blocks."""

    def output(*argv: str) -> str | None:
        try:
            return subprocess.check_output(
                argv, env=variables, stderr=subprocess.DEVNULL, timeout=within_s
            ).decode(errors="replace")
        except OSError, subprocess.SubprocessError:
            return None

    lines = []
    proxied = {file.parent.name for file in CONFIG.glob("*/egress.filter")}
    isolated = list_isolated(CONFIG)
    for agent in sorted({*proxied, *isolated}):
        log = output(*_JOURNAL, f"--unit=corral-egress-{agent}") if agent in proxied else ""
        refused = _read_refusals(agent, isolated[agent]) if agent in isolated else []
        if log is None:
            lines.append(_unchecked_line(f"egress {agent}", "journal"))
        elif refused is None:
            lines.append(_unchecked_line(f"egress {agent}", "sandbox's list of refusals"))
        else:
            lines.append(summarise_denials(agent, log, refused))
    inventory = CONFIG / "allowances.json"
    if not inventory.exists():
        return lines
    allowances = json.loads(inventory.read_text(encoding="utf-8"))
    listing = output(*allowances["list_denied"])
    if listing is None:
        lines.append(_unchecked_line("firewall", "namespace's firewall"))
    else:
        lines += summarise_rejections(listing, allowances["options"])
    return lines + check_allowances()


def check_allowances() -> list[Line]:
    """Check the host services and the API keys, which needs no capability. Blocks."""
    inventory = CONFIG / "allowances.json"
    if not inventory.exists():
        return []
    allowances = json.loads(inventory.read_text(encoding="utf-8"))
    lines = [host_service(**service) for service in allowances["services"]]
    return [*lines, *exposed_keys(allowances["key_files"])]


def _read_refusals(agent: str, file: Path) -> list[str] | None:
    """Return the hosts that the runner's proxies refused, which the egress proxy never saw."""
    from corral.runner.sandbox.imports import read_own

    try:
        facts = read_facts(file)
    except CorralError:
        return None
    if not os.access(facts.state, os.R_OK):
        return None
    path = facts.locate_home(agent).with_suffix(REFUSALS_SUFFIX)
    log = read_own(facts.state, str(path.relative_to(facts.state)))
    allowed = parse_entries(facts.allowed_hosts)
    refused = refusals.parse_refusals(log, time.time() - refusals.REPORTED_S)
    return [refusals.shorten_host(host) for host in refused if host not in allowed]


def summarise_denials(agent: str, log: str, refused: Sequence[str] = ()) -> Line:
    """Summarise the denied requests in the log of an agent's egress proxy, and its sandboxes'."""
    counts = Counter("".join(match) for match in _DENIAL.findall(log)) + Counter(refused)
    if not counts:
        return Line("host", f"egress {agent}", "ok", "no denied requests in 24 hours")
    top = ", ".join(f"{host} ({count})" for host, count in counts.most_common(DENIALS_SHOWN_MAX))
    hint = f"to allow HTTPS to a host, add it to services.cowboy.agents.{agent}.egress.allowedHosts"
    return Line(
        "host", f"egress {agent}", "warn", f"denied in 24 hours: {top}", hint, "egress_denied"
    )


def summarise_rejections(listing: str, options: Mapping[str, str]) -> Iterator[Line]:
    """List by user the connections in the firewall's set `denied`, given as `nft --json` prints it.

    `options` maps each relay's address to the option that declares it.
    """
    targets = defaultdict(list)
    for item in json.loads(listing)["nftables"]:
        for element in item.get("set", {}).get("elem", []):
            uid, address, port = element["elem"]["val"]["concat"]
            target = f"{address}:{port}"
            targets[uid].append(f"{target} ({options[target]})" if target in options else target)
    for uid, denied in targets.items():
        text = f"denied in 24 hours: {join_first(sorted(denied)[:DENIALS_SHOWN_MAX], len(denied))}"
        hint = "to allow a destination, add it to the agent's hostServices or egress.allowedHosts"
        yield Line("host", f"firewall {_user_name(uid)}", "warn", text, hint, "egress_denied")


def host_service(name: str, address: str, port: int) -> Line:
    """Connect to a host service, as its relay does."""
    try:
        socket.create_connection((address, port), CONNECT_TIMEOUT_S).close()
    except OSError as error:
        text = f"{address}:{port} is unreachable: {error.strerror or error}"
        hint = f"start the service, or correct services.cowboy.hostServices.{name}"
        return Line("host", f"service {name}", "bad", text, hint, "host_service_unreachable")
    return Line("host", f"service {name}", "ok", f"{address}:{port} accepts connections")


def exposed_keys(files: Sequence[str]) -> Iterator[Line]:
    """Report each API key that a user other than root can read, since a run then could."""
    for name in files:
        try:
            file = Path(name).resolve()
            own = file.stat()
            reachable = all(folder.stat().st_mode & stat.S_IXOTH for folder in file.parents)
        except OSError:
            continue  # The check of the secret files reports it.
        if reachable and (own.st_uid != 0 or own.st_mode & stat.S_IROTH):
            text = f"{name} is readable by users other than root, which may include agents"
            hint = "give it the owner root and mode 0400"
            yield Line("host", "API key", "bad", text, hint, "api_key_exposed")


def _unchecked_line(check: str, source: str) -> Line:
    text = f"not checked: the {source} could not be read"
    return Line("host", check, "warn", text, "run the command as root", "not_checked")


def _user_name(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)
