"""Convert GitHub's workflow runs and check runs to checks. No I/O."""

import math
from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

from corral.runner.forge.facts import Check, CheckState

_CONCLUSIONS: Final = {
    "success": CheckState.PASSED,
    "neutral": CheckState.PASSED,
    "skipped": CheckState.SKIPPED,
    "cancelled": CheckState.CANCELLED,
    "stale": CheckState.CANCELLED,
    "action_required": CheckState.WAITING,
}
# The events whose runs GitHub evaluates for a pull request, by its page "Troubleshooting required
# status checks". Those that test the same thing on a pull request and on its base share a value.
_COUNTED_EVENTS: Final = {
    "push": "change",
    "pull_request": "change",
    "pull_request_target": "change",
    "pull_request_review": "review",
    "deployment": "deployment",
    "deployment_status": "deployment_status",
}
# GitHub's own workflows have the event `dynamic`. CodeQL's count, but Copilot's do not.
_COUNTED_PATHS: Final = ("dynamic/github-code-scanning/", "dynamic/github-code-quality/")
_TIMEOUT: Final = "exceeded the maximum execution time"
_NO_RUNNER: Final = "while awaiting a runner"
TIMEOUT_MIN_S: Final = 60
UNKNOWN_REASON: Final = (
    "GitHub gives the reason on the run's page, but not to this token. "
    "Usually the minutes for Actions are used up, or a payment has failed."
)
NO_JOBS: Final = "GitHub started no job of this workflow. Usually its file is invalid."


def select_runs(runs: list[Any], base: str = "") -> list[Any]:
    """Return the runs that GitHub counts for a pull request: the newest of each workflow and event.

    Of two runs that start together, the older can cancel the newer. Both are returned then. With
    `base`, only the runs for that branch count.
    """
    groups: dict[tuple[int, str], list[Any]] = {}
    for run in sorted(runs, key=lambda run: (_read_start(run), run["id"])):
        if _is_counted(run, base):
            groups.setdefault((run["workflow_id"], run["event"]), []).append(run)
    selected = []
    for *older, newest in groups.values():
        if newest["conclusion"] == "cancelled":
            selected += [run for run in older if _has_outlasted(run, newest)][-1:]
        selected.append(newest)
    return selected


def _is_counted(run: Any, base: str) -> bool:
    """Whether GitHub counts this run for a pull request, or with `base` for that branch."""
    is_for_pull = run["event"].startswith("pull_request")
    if base and (is_for_pull or run.get("head_branch") not in (None, base)):
        return False
    if run["event"] == "dynamic":
        return bool(run["path"].startswith(_COUNTED_PATHS))
    return run["event"] in _COUNTED_EVENTS


def _read_start(run: Any) -> str:
    """Return when a run's latest attempt began, in a form that sorts as text."""
    return str(run.get("run_started_at") or run.get("created_at") or "")


def _has_outlasted(run: Any, cancelled: Any) -> bool:
    """Whether a run was still going when the cancelled one began, and was not cancelled itself."""
    if run["status"] != "completed":
        return True
    has_ended_later = str(run.get("updated_at", "")) > _read_start(cancelled)
    return has_ended_later and bool(run["conclusion"] != "cancelled")


def is_superseded(run: Any, runs: list[Any]) -> bool:
    """Whether the run was cancelled, but another run of its workflow is running or has a result."""
    twins = [other for other in runs if other["workflow_id"] == run["workflow_id"]]
    has_survivor = any(twin["conclusion"] not in ("cancelled", "skipped") for twin in twins)
    return run["conclusion"] == "cancelled" and has_survivor


def list_unexplained(jobs: list[Any], *, has_twin: bool) -> list[Any]:
    """Return the jobs of one run whose annotations are worth a request, the likeliest first.

    Only an annotation says why jobs did not start, or that a cancelled job has timed out. A twin
    usually cancels a run sooner than any timeout, and then nothing needs to be asked.
    """
    unstarted = [job for job in jobs if _has_no_steps(job)]
    cancelled = [job for job in jobs if job["conclusion"] == "cancelled"]
    if has_twin:
        cancelled = [job for job in cancelled if _measure_job_s(job) >= TIMEOUT_MIN_S]
    cancelled.sort(key=_measure_job_s, reverse=True)
    candidates = unstarted[:1] + cancelled
    return [job for job in candidates if job.get("output", {}).get("annotations_count") != 0]


def is_timeout(reason: str) -> bool:
    """Whether a cancelled job's annotations say that it has timed out."""
    return _TIMEOUT in reason


def _has_no_steps(job: Any) -> bool:
    """Whether a job has failed without starting.

    A report that a step has published as a check run has no steps either, but has an output.
    """
    has_output = bool(job.get("output", {}).get("summary"))
    return job["conclusion"] == "failure" and job.get("steps") == [] and not has_output


def _measure_job_s(job: Any) -> float:
    """Return how long a finished job took, or infinity if GitHub does not say."""
    if not (job.get("started_at") and job.get("completed_at")):
        return math.inf
    start = datetime.fromisoformat(job["started_at"])
    return (datetime.fromisoformat(job["completed_at"]) - start).total_seconds()


def parse_job(job: Any) -> Check:
    """Convert a job or check run to a check. Only finished jobs of GitHub Actions have a log."""
    app = job.get("app") or {}
    check = _parse_progress(job, job["name"])._replace(app=app.get("id"))
    check = check._replace(origin=app.get("slug", ""))
    if job["status"] != "completed":
        return check
    output = job.get("output", {})
    detail = "\n".join(filter(None, (output.get("title"), output.get("summary"))))
    if app.get("slug", "github-actions") == "github-actions":
        return check._replace(job=str(job["id"]), detail=detail)
    return check._replace(detail=detail, reason=detail.partition("\n")[0])


def _parse_run_job(job: Any, reasons: Mapping[int, str], unstarted_reason: str) -> Check:
    """Convert a workflow's job to a check, and tell a timeout or a failure to start from others."""
    check = parse_job(job)
    if _has_no_steps(job):
        return check._replace(job="", reason=unstarted_reason, has_started=False)
    reason = reasons.get(job["id"], "")
    if not is_timeout(reason):
        return check._replace(reason=reason)
    return check._replace(
        state=CheckState.FAILED,
        status="timed out",
        reason=reason,
        has_started=_NO_RUNNER not in reason,
    )


def parse_run(
    run: Any, jobs: list[Any], reasons: Mapping[int, str], *, needs_reviewer: bool
) -> list[Check]:
    """Convert a workflow run to checks: one for the workflow, and then one for each job.

    `reasons` has the annotations of some jobs, by id. GitHub says `waiting` both for a timer and
    for a person's approval. Only with `needs_reviewer` does that count as waiting for a person.
    """
    if run["conclusion"] == "success":  # so its jobs have started, and any other is a report
        jobs = [job | {"steps": None} for job in jobs]
    origin = f"{run['workflow_id']} {_COUNTED_EVENTS.get(run['event'], run['event'])}"
    known = [reasons[job["id"]] for job in jobs if _has_no_steps(job) and reasons.get(job["id"])]
    unstarted_reason = known[0] if known else UNKNOWN_REASON
    checks = [_parse_run_job(job, reasons, unstarted_reason) for job in jobs]
    checks = [check._replace(origin=origin) for check in checks]
    group = _parse_progress(run, f"workflow {run['name']}")
    group = group._replace(is_group=bool(jobs), origin=origin)
    if group.state == CheckState.FAILED and not jobs:
        group = group._replace(reason=NO_JOBS, detail=run.get("html_url", ""))
    if group.state == CheckState.CANCELLED and any(map(is_timeout, reasons.values())):
        group = group._replace(state=CheckState.FAILED, status="timed out")
    if not needs_reviewer:
        return [group, *checks]
    held = ["waiting", "pending"]
    if run["status"] == "waiting":
        held.append("queued")
    checks = [
        check._replace(state=CheckState.WAITING) if check.status in held else check
        for check in checks
    ]
    if all(check.state != CheckState.RUNNING for check in checks):
        group = group._replace(state=CheckState.WAITING)
    return [group, *checks]


def _parse_progress(item: Any, name: str) -> Check:
    """Return a check with the state of a run or job: its conclusion if it has completed."""
    status = item["status"]
    if status == "completed":
        status = item["conclusion"]
        return Check(name, _CONCLUSIONS.get(status, CheckState.FAILED), status)
    return Check(name, _CONCLUSIONS.get(status, CheckState.RUNNING), status)
