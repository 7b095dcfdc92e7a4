"""Read the checks that GitHub shows on a pull request's page."""

from http import HTTPStatus
from typing import Any, Final
from urllib.parse import quote

from corral.runner.forge.api import github_checks, github_rules
from corral.runner.forge.api.base import Forge, list_missing_checks
from corral.runner.forge.api.client import ForgeError, IgnoreRefusal
from corral.runner.forge.api.github_formats import parse_status
from corral.runner.forge.api.github_rules import Requirement
from corral.runner.forge.facts import Check, CheckState, Pull

ANNOTATED_JOBS_MAX: Final = 5  # of one workflow run
_MERGEABLE: Final = ("clean", "unstable", "has_hooks")


class CheckReader:
    """The requests for one repository's checks. Each base's rules are read once."""

    def __init__(self, forge: Forge) -> None:
        self._forge = forge
        self._client = forge.client
        self._requirements: dict[str, list[Requirement]] = {}

    async def list_checks(self, commit: str, pull: Pull | None, base: str = "") -> list[Check]:
        """Return the commit's workflows with their jobs, other apps' check runs, and its statuses.

        A workflow is a check of its own, because it may have jobs still to come, or fail without
        any. With `base`, only the workflows that ran for that branch count.
        """
        check_runs = await self._list_check_runs(commit)
        try:
            runs = await self._client.read_pages("/actions/runs", "workflow_runs", head_sha=commit)
        except ForgeError as error:
            if error.is_temporary or check_runs is None:
                raise
            runs = []  # a server without Actions
        checks = []
        selected = github_checks.select_runs(runs, base)
        for run in selected:
            has_twin = github_checks.is_superseded(run, selected)
            checks += await self._list_run_checks(run, check_runs, has_twin=has_twin)
        suites = {run["check_suite_id"] for run in runs}
        others = [job for job in check_runs or [] if _read_suite(job) not in suites]
        checks += map(github_checks.parse_job, others)
        statuses = await self._client.read_pages(f"/commits/{commit}/status", "statuses")
        checks += [parse_status(item, item["state"]) for item in statuses]
        return checks + await list_missing_checks(pull, checks, self._find_missing)

    async def read_reason(self, job: str) -> str:
        """Return the errors that GitHub shows above a job's log, if the token may read them."""
        if self._forge.caveat:
            return ""
        annotations = await self._client.read_if_allowed(
            f"/check-runs/{job}/annotations", per_page=100
        )
        errors = [item for item in annotations or [] if item["annotation_level"] == "failure"]
        return "\n".join(item["message"] or "" for item in errors)

    async def _list_check_runs(self, commit: str) -> list[Any] | None:
        """Return the commit's check runs, or set `caveat` and return None if they are forbidden.

        A fine-grained token cannot get that permission.
        """
        if self._forge.caveat:
            return None
        try:
            return await self._client.read_pages(f"/commits/{commit}/check-runs", "check_runs")
        except ForgeError as error:
            if error.status != HTTPStatus.FORBIDDEN:
                raise
        self._forge.caveat = (
            "This token sees Actions and commit statuses, but no checks of other apps."
        )
        return None

    async def _list_run_checks(
        self, run: Any, check_runs: list[Any] | None, *, has_twin: bool
    ) -> list[Check]:
        """Return the checks of one workflow run. `has_twin` says that another has replaced it."""
        jobs = await self._list_jobs(run, check_runs)
        needs_reviewer = False
        if any(item["status"] == "waiting" for item in (run, *jobs)):
            held = await self._client.read_if_allowed(
                f"/actions/runs/{run['id']}/pending_deployments"
            )
            needs_reviewer = held is None or any(item["reviewers"] for item in held)
        reasons = {}
        for job in github_checks.list_unexplained(jobs, has_twin=has_twin)[:ANNOTATED_JOBS_MAX]:
            reasons[job["id"]] = await self.read_reason(str(job["id"]))
        checks = github_checks.parse_run(run, jobs, reasons, needs_reviewer=needs_reviewer)
        if has_twin and not any(github_checks.is_timeout(reason) for reason in reasons.values()):
            return [check._replace(state=CheckState.SUPERSEDED) for check in checks]
        return checks

    async def _list_jobs(self, run: Any, check_runs: list[Any] | None) -> list[Any]:
        """Return a workflow run's jobs, from the commit's check runs if the token can read those.

        A check run lacks the job's steps. They are requested after a failure, because they tell
        whether the job has started at all.
        """
        path = f"/actions/runs/{run['id']}/jobs"
        if check_runs is None:
            return await self._client.read_pages(path, "jobs")
        jobs = [job for job in check_runs if _read_suite(job) == run["check_suite_id"]]
        if all(job["conclusion"] != "failure" for job in jobs):
            return jobs
        steps = {job["id"]: job.get("steps") for job in await self._client.read_pages(path, "jobs")}
        return [job | {"steps": steps.get(job["id"])} for job in jobs]

    async def _find_missing(self, pull: Pull, checks: list[Check]) -> list[str]:
        """Return the names of the checks that the base requires, and that have not reported.

        A token with a caveat cannot see whether another app has reported one. So a check that only
        such an app can report is left to the caveat. If any app can, GitHub is asked whether
        something still blocks the merge.
        """
        requirements = await self._list_requirements(pull.base)
        missing = [one for one in requirements if not one.is_met(checks)]
        if self._forge.caveat:
            missing = [one for one in missing if one.app in (None, github_rules.ACTIONS_APP)]
            if any(one.app is None for one in missing) and await self._is_mergeable(pull):
                missing = [one for one in missing if one.app is not None]
        return [one.name for one in missing]

    async def _is_mergeable(self, pull: Pull) -> bool:
        """Whether GitHub says that none of the base's rules blocks the pull request."""
        item = await self._client.call("GET", f"/pulls/{pull.number}")
        return item["mergeable_state"] in _MERGEABLE

    async def _list_requirements(self, base: str) -> list[Requirement]:
        """Return the checks that a branch's protection and its rulesets require.

        A private repository on the free plan answers 403 for its rules, and an old server 404.
        Neither has any.
        """
        if base not in self._requirements:
            branch = await self._forge.read_branch_settings(base)
            rules = []
            with IgnoreRefusal():
                rules = await self._client.read_pages(f"/rules/branches/{quote(base, safe='')}")
            self._requirements[base] = github_rules.parse_requirements(branch, rules)
        return self._requirements[base]


def _read_suite(job: Any) -> int | None:
    """Return the id of a check run's suite, which links it to its workflow run."""
    return (job["check_suite"] or {}).get("id")
