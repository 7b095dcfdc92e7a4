"""The checks of `corral doctor` on the files that a start has written."""

import contextlib
import os
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path

from corral.core import files
from corral.core.diagnosis.findings import Finding, warning
from corral.core.errors import CorralError
from corral.cowboy.config import load_sources
from corral.local.config import expanded_presets, mode_warnings
from corral.local.config.credentials import check_keyless
from corral.local.config.read import ConfigFile
from corral.local.config.sandboxes import list_stored
from corral.local.stack.lifecycle import LOCK_FILE
from corral.local.tools import trials, visibility
from corral.runner.network import refusals
from corral.runner.network.hosts import parse_entries
from corral.runner.network.plan import REFUSALS_SUFFIX
from corral.runner.sandbox.confinement import SandboxPlan


def check_settings(directories: Sequence[Path], variables: Mapping[str, str]) -> list[Finding]:
    """`directories` are deployments of `corral up`, and `variables` name the services' files."""
    findings = check_services(variables)
    for directory in directories:
        findings += check_presets(directory) + check_stored(directory) + check_keyless(directory)
    return findings


def check_services(variables: Mapping[str, str]) -> list[Finding]:
    """Check the files that the services run with. Their own doctors report an unreadable one."""
    if not (configured := variables.get("COWBOY_CONFIG_DIR")):
        return []
    bridge = {}
    with contextlib.suppress(CorralError):
        if path := variables.get("BRIDGE_CONFIG"):
            bridge = files.read_config(Path(path))
    directory = Path(configured).parent
    is_local = os.access(directory / LOCK_FILE, os.F_OK)  # on NixOS, its unit confines a runner
    findings: list[Finding] = []
    for file in sorted(Path(configured).glob("*/sources.json")):
        with contextlib.suppress(CorralError):
            config = load_sources(file)
            is_exposed = is_local and config.agent not in list_stored(directory)
            for source in config.sources.values():
                runner = source.runner.model_dump()
                findings += mode_warnings.check_agent(
                    config.agent, runner, bridge, is_exposed=is_exposed
                )
    return list(dict.fromkeys(findings))


def check_presets(directory: Path) -> list[Finding]:
    """Warn of each expanded preset. A start and `--check` report a file that cannot be read."""
    try:
        file = ConfigFile.find(directory)
        return list(expanded_presets.check_agents(file.tables, file.path))
    except CorralError, OSError:
        return []


def check_stored(directory: Path) -> list[Finding]:
    """Return the doctor's warnings about the sandboxes of the last start."""
    findings: list[Finding] = []
    for name, file in list_stored(directory).items():
        with contextlib.suppress(OSError, ValueError):  # the next start rewrites it
            plan = SandboxPlan.parse_json(file.read_bytes())
            findings += visibility.find_hidden(name, plan)
            findings += trials.find_failing(name, plan)
            findings += _check_refusals(name, plan)
    return findings


def _check_refusals(name: str, plan: SandboxPlan) -> list[Finding]:
    if plan.network is None:
        return []
    log = plan.network.records.with_suffix(REFUSALS_SUFFIX)
    allowed = parse_entries(plan.network.hosts)
    refused = refusals.read_refusals(log, time.time() - refusals.REPORTED_S)
    counts = Counter(refusals.shorten_host(host) for host in refused if host not in allowed)
    if not counts:
        return []
    top = ", ".join(f"{host} ({count})" for host, count in counts.most_common(refusals.SHOWN_MAX))
    hint = f"to allow a host, add it to agents.{name}.allowed_hosts, and restart"
    return [warning(f"egress {name}", "egress_denied", f"denied in 24 hours: {top}", hint)]
