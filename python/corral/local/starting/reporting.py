"""Print what the steps of `corral.local.config` find."""

from dataclasses import replace

from corral.core.diagnosis.findings import Finding, Level
from corral.local.config import check, read
from corral.local.config.configuration import Configuration
from corral.local.notes import print_note, print_warning
from corral.local.stack.findings import Briefing


def print_finding(finding: Finding) -> None:
    text = f"{finding.check}: {finding.text}" if finding.check else finding.text
    lines = [text, *finding.hint.splitlines()]
    if isinstance(finding, Briefing):
        lines[1:1] = finding.details
    if finding.level is Level.OK:
        print_note(*lines)
    else:
        print_warning(*lines)


def report_checks(
    configuration: Configuration,
    *,
    only_warn: bool = False,
    names_agent: bool = False,
    explains_all: bool = False,
) -> Configuration:
    """Check the agents and print the findings. Return the configuration with its briefings.

    Unless it `explains_all`, a briefing that the last start gave is shortened to its warnings.
    """
    last = {} if explains_all else read.read_briefings(configuration.directory)
    briefings = {}
    for finding in check.check_agents(configuration, only_warn=only_warn, names_agent=names_agent):
        if not isinstance(finding, Briefing):
            print_finding(finding)
            continue
        briefings[finding.text] = list(finding.details)
        if last.get(finding.text) != briefings[finding.text]:
            print_finding(finding)
        elif finding.hint:
            print_finding(replace(finding, details=()))
    return replace(configuration, briefings=briefings)
