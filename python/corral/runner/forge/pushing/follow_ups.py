"""The rules for a push that nobody watches: a follow-up turn's, or that of a task by label.

It may only add commits to its own pull request, and only while they cannot be merged unreviewed.
It may not bring back a commit that somebody has force-pushed away.
"""

import asyncio

from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.pushing import ancestry, pushes
from corral.runner.forge.pushing.pushes import HEADS, Push, Reader
from corral.runner.forge.records import home_branches, journal
from corral.runner.forge.records.journal import Step
from corral.runner.forge.routes import ForgeRoute
from corral.runner.forge.statuses import fact_readers
from corral.runner.forge.statuses.status import Facts, make_status


async def find_objection(route: ForgeRoute, push: Push, read: Reader) -> str:
    """Return why an unattended turn may not make this push, or "".

    `read` returns more of the push's request.
    """
    is_follow_up = "follow_up" in route
    branch = route["follow_up"]["branch"] if "follow_up" in route else route["branch"]
    who = "a follow-up" if is_follow_up else "this task"
    ref = HEADS + branch
    if list(push.commits) != [ref]:
        return f"{who} may push only the branch {branch}"
    if objection := pushes.find_objection([route["branch"]], push):
        return objection
    is_new = not is_follow_up and ref not in push.replaced
    if not (is_new or await ancestry.only_adds_commits(push, ref, read)):
        return f"{who} may only add commits to the branch that the server has; fetch and merge"
    delivered = await asyncio.to_thread(_list_delivered, route, branch)
    if delivered.intersection(await ancestry.list_sent_commits(push, ref, read)):
        return "somebody else has removed an earlier commit from the branch; do not push it again"
    try:
        return await _find_objection_on_forge(route)
    except ForgeError as error:
        return f"the forge does not say whether the pull request is approved: {error.message}"


def _list_delivered(route: ForgeRoute, branch: str) -> set[str]:
    """Return the commits that Corral has pushed to the branch, except this conversation's failures.

    A push whose outcome is unknown counts as failed, so that it can be repeated.
    """
    entries = [one for one in journal.read_entries(route["journal"])[0] if one.branch == branch]
    tried = {entry.commit for entry in entries if entry.step is Step.PUSHING}
    accepted = {entry.commit for entry in entries if entry.step is Step.PUSHED}
    return set(home_branches.read_own_commits(route, branch)) - (tried - accepted)


async def _find_objection_on_forge(route: ForgeRoute) -> str:
    """Return why the pull request's state forbids a push: it has ended, or a push could merge.

    Return "" if nothing does. Raises `ForgeError`.
    """
    async with open_forge(route) as forge:
        if "follow_up" in route:
            number = route["follow_up"]["number"]
        elif opened := await forge.find_pull(route["branch"]):
            number = opened.number
        else:
            return ""
        pull = await forge.read_pull(number)
        if pull is None or pull.state != "open":
            return "the pull request is no longer open"
        if pull.merges_itself:
            return "the pull request is now set to merge by itself, so only a person may push to it"
        facts = await fact_readers.add_reviews(forge, Facts(pull.head, pull))
    if make_status(facts).may_be_approved:
        return "the pull request is now approved, so only a person may push to it"
    return ""
