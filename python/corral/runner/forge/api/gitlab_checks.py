"""Convert GitLab's pipelines and jobs to checks. No I/O."""

from typing import Any, Final

from corral.runner.forge.facts import Check, CheckState, Pull

_STATES: Final = {
    "success": CheckState.PASSED,
    "failed": CheckState.FAILED,
    "canceled": CheckState.CANCELLED,
    "canceling": CheckState.CANCELLED,
    "skipped": CheckState.SKIPPED,
    "manual": CheckState.WAITING,
}
_OPEN: Final = (CheckState.RUNNING, CheckState.WAITING)
# The sources of the pipelines that can be a branch's status. Scans and the Web IDE's cannot.
_BRANCH_SOURCES: Final = (
    "push",
    "web",
    "trigger",
    "schedule",
    "api",
    "external",
    "pipeline",
    "chat",
    "external_pull_request_event",
    "unknown",
)
_ORDINARY_FAILURES: Final = ("script_failure", "unknown_failure")  # the log tells more
# The reasons for which GitLab does not start a job, and which no commit changes.
_NOT_STARTED: Final = (
    "builds_disabled",
    "ci_quota_exceeded",
    "deployment_rejected",
    "failed_outdated_deployment_job",
    "forward_deployment_failure",
    "insufficient_bridge_permissions",
    "insufficient_upstream_permissions",
    "ip_restriction_failure",
    "no_matching_runner",
    "protected_environment_failure",
    "runner_unsupported",
    "scheduler_failure",
    "stale_schedule",
    "stuck_pending_no_matching_runners",
    "stuck_pending_with_matching_runners",
    "user_blocked",
)


def select_pipeline(pipelines: list[Any], pull: Pull | None) -> Any:
    """Return the one of a commit's pipelines that GitLab counts for a merge request, or None.

    That is the newest of the merge request's own, or else the newest of its branch.
    """
    counted = [one for one in pipelines if one.get("source", "push") in _BRANCH_SOURCES]
    if pull:
        own = [one for one in pipelines if one["ref"] == f"refs/merge-requests/{pull.number}/head"]
        counted = own or [one for one in counted if one["ref"] == pull.branch]
    return max(counted, key=lambda one: one["id"], default=None)


def select_base_pipeline(pipelines: list[Any], base: str) -> Any:
    """Return the newest pipeline that a push to the base has started, or None.

    A schedule or a person can run the same jobs with other variables, so theirs do not count.
    """
    pushed = [one for one in pipelines if one.get("source", "push") in ("push", "external")]
    counted = [one for one in pushed if one["ref"] == base]
    return max(counted, key=lambda one: one["id"], default=None)


def parse_state(item: Any) -> CheckState:
    """Return the state of a job or pipeline. Any status that is not listed counts as running."""
    return _STATES.get(item["status"], CheckState.RUNNING)


def parse_job(job: Any, *, has_log: bool) -> Check:
    """Convert a job to a check. If the job is allowed to fail, its failure does not count."""
    check = Check(
        name=job["name"],
        state=parse_state(job),
        status=job["status"],
        job=str(job["id"]) if has_log else "",
        detail=job.get("description") or "",
        reason=_parse_reason(job),
        has_started=_has_started(job),
    )
    return _tolerate(check) if job["allow_failure"] else check


def _parse_reason(job: Any) -> str:
    """Return GitLab's reason for a job's failure, or an external check's description."""
    reason = job.get("failure_reason")
    if reason in _ORDINARY_FAILURES:
        return ""
    return str(reason or job.get("description") or "")


def _has_started(job: Any) -> bool:
    """Whether a job has run. Older versions have one reason for a stuck and a silent job."""
    if job.get("failure_reason") == "stuck_or_timeout_failure":
        return bool(job.get("started_at"))
    return job.get("failure_reason") not in _NOT_STARTED


def parse_trigger(trigger: Any, child: list[Check]) -> list[Check]:
    """Return the checks of a trigger job, followed by those of the pipeline that it started.

    `child` has the latter, beginning with that pipeline itself.
    """
    check = parse_job(trigger, has_log=False)
    if not child:
        return [check]
    if check.state == CheckState.RUNNING and child[0].state == CheckState.WAITING:
        check = check._replace(state=CheckState.WAITING)
    child = [job._replace(name=f"{check.name} / {job.name}", base_name="") for job in child]
    if trigger["allow_failure"]:
        child = list(map(_tolerate, child))
    return [check._replace(is_group=True), *child]


def parse_pipeline(pipeline: Any, jobs: list[Check]) -> list[Check]:
    """Convert a GitLab pipeline's JSON to a CI check, and return it followed by its jobs.

    A job that is only `created` waits for earlier ones. It gets the pipeline's state, or counts as
    skipped once the pipeline has ended.
    """
    state = parse_state(pipeline)
    started = {job.state for job in jobs if job.status != "created"}
    waits_only_for_person = CheckState.WAITING in started and CheckState.RUNNING not in started
    if state in _OPEN and waits_only_for_person:
        state = CheckState.WAITING
    group = Check(
        name=f"pipeline {pipeline['ref']}",
        state=state,
        status=pipeline["status"],
        is_group=bool(jobs),
        reason=pipeline.get("yaml_errors") or "",
        base_name="pipeline",
    )
    checks = [group]
    for job in jobs:
        if job.status == "created" and job.state == CheckState.RUNNING:
            checks.append(job._replace(state=state if state in _OPEN else CheckState.SKIPPED))
        else:
            checks.append(job)
    return checks


def _tolerate(check: Check) -> Check:
    """Return the check as it counts under `allow_failure`: it neither fails nor blocks."""
    if check.state in (CheckState.FAILED, CheckState.CANCELLED):
        return check._replace(state=CheckState.TOLERATED)
    if check.state == CheckState.WAITING:
        return check._replace(state=CheckState.SKIPPED)
    return check
