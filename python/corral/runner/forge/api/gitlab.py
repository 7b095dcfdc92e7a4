"""GitLab, whose pull requests are called merge requests."""

import re
from typing import Any, Final
from urllib.parse import quote

from corral.runner.forge.api.base import Check, Comment, Forge, Pull, keep_latest
from corral.runner.forge.api.client import ForgeError

_ENDED: Final = ("success", "failed", "canceled", "skipped")
# Also in code blocks, because versions disagree on where those end. A path is no action.
_QUICK_ACTION: Final = re.compile(r"^([^\S\n]*)(?=/\w+(?![\w/.]))", re.MULTILINE)


class GitLab(Forge):
    scopes = "the scope api and the role Developer"
    pulls_path = "/merge_requests"
    branches_path = "/repository/branches"

    def locate_api(self) -> str:
        return f"{self.route['url']}/api/v4/projects/{quote(self.route['repository'], safe='')}"

    async def list_pulls(self, branch: str) -> list[Pull]:
        items = await self.client.read_pages(self.pulls_path, state="all", source_branch=branch)
        own = [item for item in items if item["source_project_id"] == item["target_project_id"]]
        return [_parse_pull(item) for item in own if item["source_branch"] == branch]

    async def create_pull(self, branch: str, title: str, body: str, *, is_draft: bool) -> Pull:
        fields = _format_text(title, body, is_draft=is_draft)
        fields |= {"source_branch": branch, "target_branch": await self.read_base()}
        return _parse_pull(await self.client.call("POST", self.pulls_path, fields))

    async def update_pull(self, pull: Pull, title: str, body: str | None) -> Pull:
        fields = _format_text(title, body, is_draft=pull.is_draft)
        return _parse_pull(await self.client.call("PUT", f"/merge_requests/{pull.number}", fields))

    async def list_checks(self, branch: str, commit: str) -> list[Check]:
        """A pipeline's status decides whether it has ended: some of its jobs may never start."""
        checks = []
        for pipeline in await self._list_pipelines(branch, commit):
            status = pipeline["status"]
            checks.append(Check(f"pipeline {pipeline['ref']}", status, status not in _ENDED))
            path = f"/repository/commits/{pipeline['sha']}/statuses"  # jobs and external checks
            jobs = await self.client.read_pages(path, pipeline_id=pipeline["id"])
            checks += map(_parse_job, keep_latest(jobs, "name"))
        return checks

    async def _list_pipelines(self, branch: str, commit: str) -> list[Any]:
        try:
            pipelines = await self.client.read_pages("/pipelines", sha=commit)
        except ForgeError as error:
            if error.is_temporary or (await self.client.call("GET", "")).get("jobs_enabled", True):
                raise
            return []
        if pull := await self.find_pull(branch):
            details = await self.client.call("GET", f"/merge_requests/{pull.number}")
            head = details.get("head_pipeline")
            # A pipeline for merged results runs on a merge of the commit into the base.
            if head and head["ref"] == f"refs/merge-requests/{pull.number}/merge":
                merge = await self.client.call("GET", f"/repository/commits/{head['sha']}")
                if commit in merge["parent_ids"]:
                    pipelines.append(head)
        return keep_latest(pipelines, "ref", "source")

    async def read_log(self, commit: str, job: str) -> str:
        return await self.client.read_log(f"/jobs/{job}/trace")

    async def list_comments(self, pull: Pull) -> list[Comment]:
        notes = await self.client.read_pages(f"/merge_requests/{pull.number}/notes")
        return [_parse_note(note) for note in notes if not note["system"]]


def _format_text(title: str, body: str | None, *, is_draft: bool) -> dict[str, str]:
    if is_draft:
        title = "Draft: " + title.removeprefix("Draft: ")
    if body is None:
        return {"title": title}
    # GitLab drops carriage returns before it looks for actions.
    return {"title": title, "description": _QUICK_ACTION.sub(r"\1\\", body.replace("\r", ""))}


def _parse_pull(item: Any) -> Pull:
    return Pull(
        number=int(item["iid"]),
        url=item["web_url"],
        state=item["state"] if item["state"] in ("closed", "merged") else "open",
        head=item["sha"] or "",
        base=item["target_branch"],
        is_draft=bool(item.get("draft")),
    )


def _parse_job(job: Any) -> Check:
    return Check(
        name=job["name"],
        status=job["status"],
        is_pending=job["status"] in ("pending", "running"),
        job=str(job["id"]),
        detail=job.get("description") or "",
        is_optional=job["allow_failure"] or job["status"] not in _ENDED,
    )


def _parse_note(note: Any) -> Comment:
    position = note.get("position") or {}
    subject = position.get("new_path", "")
    if line := position.get("new_line") or position.get("old_line"):
        subject += f":{line}"
    return Comment(note["created_at"], note["author"]["username"], subject, note["body"])
