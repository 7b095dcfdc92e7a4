"""The states of GitHub's workflow runs and check runs. No I/O."""

from typing import Any, Final

from corral.runner.forge.api.base import keep_latest
from corral.runner.forge.facts import Check, CheckState

_CONCLUSIONS: Final = {
    "success": CheckState.PASSED,
    "neutral": CheckState.PASSED,
    "skipped": CheckState.SKIPPED,
    "cancelled": CheckState.CANCELLED,
    "stale": CheckState.CANCELLED,
    "action_required": CheckState.WAITING,
}


def select_runs(runs: list[Any]) -> list[Any]:
    """Drop the runs that later ones replace. A cancelled run replaces no result."""
    cancelled = [run for run in runs if run["conclusion"] == "cancelled"]
    others = [run for run in runs if run["conclusion"] != "cancelled"]
    keys = ("workflow_id", "event", "head_branch")
    return keep_latest(others, *keys) + keep_latest(cancelled, *keys)


def is_superseded(run: Any, runs: list[Any]) -> bool:
    twins = [other for other in runs if other["workflow_id"] == run["workflow_id"]]
    has_survivor = any(twin["conclusion"] not in ("cancelled", "skipped") for twin in twins)
    return run["conclusion"] == "cancelled" and has_survivor


def parse_job(job: Any) -> Check:
    check = _parse_progress(job, job["name"])
    if job["status"] != "completed":
        return check
    summary = job.get("output", {}).get("summary") or ""
    app = job.get("app") or {}
    has_log = app.get("slug", "github-actions") == "github-actions"
    return check._replace(job=str(job["id"]) if has_log else "", detail=summary)


def parse_run(run: Any, jobs: list[Any], *, needs_reviewer: bool) -> list[Check]:
    """Return the workflow and its jobs. Without a reviewer, what `waiting` means is a timer."""
    group = _parse_progress(run, f"workflow {run['name']}")._replace(is_group=bool(jobs))
    checks = [parse_job(job) for job in jobs]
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
    status = item["status"]
    if status == "completed":
        status = item["conclusion"]
        return Check(name, _CONCLUSIONS.get(status, CheckState.FAILED), status)
    return Check(name, _CONCLUSIONS.get(status, CheckState.RUNNING), status)
