"""The states of GitLab's pipelines and jobs. No I/O."""

from typing import Any, Final

from corral.runner.forge.facts import Check, CheckState

_STATES: Final = {
    "success": CheckState.PASSED,
    "failed": CheckState.FAILED,
    "canceled": CheckState.CANCELLED,
    "canceling": CheckState.CANCELLED,
    "skipped": CheckState.SKIPPED,
    "manual": CheckState.WAITING,
}
_OPEN: Final = (CheckState.RUNNING, CheckState.WAITING)


def parse_state(item: Any) -> CheckState:
    return _STATES.get(item["status"], CheckState.RUNNING)


def parse_job(job: Any, *, has_log: bool) -> Check:
    check = Check(
        name=job["name"],
        state=parse_state(job),
        status=job["status"],
        job=str(job["id"]) if has_log else "",
        detail=job.get("description") or "",
    )
    return _tolerate(check) if job["allow_failure"] else check


def parse_trigger(trigger: Any, child: list[Check]) -> list[Check]:
    """Return a trigger job and its child pipeline, whose first check is the pipeline itself."""
    check = parse_job(trigger, has_log=False)
    if not child:
        return [check]
    if check.state == CheckState.RUNNING and child[0].state == CheckState.WAITING:
        check = check._replace(state=CheckState.WAITING)
    child = [job._replace(name=f"{check.name} / {job.name}") for job in child]
    if trigger["allow_failure"]:
        child = list(map(_tolerate, child))
    return [check._replace(is_group=True), *child]


def parse_pipeline(pipeline: Any, jobs: list[Check]) -> list[Check]:
    """Return the pipeline and its jobs. A `created` job shares the fate of those before it."""
    state = parse_state(pipeline)
    started = {job.state for job in jobs if job.status != "created"}
    if state in _OPEN and CheckState.WAITING in started and CheckState.RUNNING not in started:
        state = CheckState.WAITING
    checks = [Check(f"pipeline {pipeline['ref']}", state, pipeline["status"], is_group=bool(jobs))]
    for job in jobs:
        if job.status == "created" and job.state == CheckState.RUNNING:
            checks.append(job._replace(state=state if state in _OPEN else CheckState.SKIPPED))
        else:
            checks.append(job)
    return checks


def is_superseded(pipeline: Any, pipelines: list[Any]) -> bool:
    without_result = (CheckState.CANCELLED, CheckState.SKIPPED)
    twins = [other for other in pipelines if other.get("source") != "external"]
    has_survivor = any(parse_state(twin) not in without_result for twin in twins)
    return parse_state(pipeline) == CheckState.CANCELLED and has_survivor


def _tolerate(check: Check) -> Check:
    if check.state in (CheckState.FAILED, CheckState.CANCELLED):
        return check._replace(state=CheckState.TOLERATED)
    if check.state == CheckState.WAITING:
        return check._replace(state=CheckState.SKIPPED)
    return check
