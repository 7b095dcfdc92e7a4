"""Find the project of each issue that `!issue` names. No I/O."""

from typing import NamedTuple

from corral.bridge.chat import issue_replies
from corral.bridge.issues.arguments import Arguments, join_instructions
from corral.core.wire.issues import Report


class Placement(NamedTuple):
    """`projects` has each one's issues with their instructions, and `refused` each reason's."""

    projects: dict[str, dict[int, str]]
    refused: dict[str, list[int]]
    anyway: set[tuple[str, int]]  # projects and numbers


def place_issues(arguments: Arguments, report: Report) -> Placement:
    """`report` is about the chat's project, which comes first if several have a repository."""
    placement = Placement({}, {}, set())
    for reference, instructions in arguments.issues.items():
        names = [other.name for other in report.others if reference.may_be_in(other.url)]
        if reference.may_be_in(report.url):
            names = [report.project]
        if len(names) == 1 and not reference.is_pull:
            numbers = placement.projects.setdefault(names[0], {})
            earlier = numbers.get(reference.number, "")
            numbers[reference.number] = join_instructions(earlier, instructions)
            if reference in arguments.anyway:
                placement.anyway.add((names[0], reference.number))
            continue
        if reference.is_pull:
            reason = issue_replies.IS_PULL
        elif names:
            reason = issue_replies.ask_for_project(names)
        else:
            reason = issue_replies.NO_PROJECT if report.others else issue_replies.OTHER_REPOSITORY
        placement.refused.setdefault(reason, []).append(reference.number)
    return placement
