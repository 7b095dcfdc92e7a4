"""GitHub and GitHub Enterprise, and the formats that Gitea shares with them."""

from http import HTTPStatus
from typing import Any
from urllib.parse import quote, urlsplit

from corral.runner.forge.api.base import Check, Comment, Forge, Pull, keep_latest
from corral.runner.forge.api.client import ForgeError


def locate_root(url: str) -> str:
    """Return the API of the server with this web address."""
    host = urlsplit(url).hostname or ""
    if host == "github.com" or host.endswith(".ghe.com"):
        return f"https://api.{host}"
    return f"{url}/api/v3"


class GitHub(Forge):
    scopes = "write access to Contents and Pull requests, and to read Actions and Commit statuses"
    commit_key = "sha"

    def locate_api(self) -> str:
        return f"{locate_root(self.route['url'])}/repos/{quote(self.route['repository'])}"

    async def list_pulls(self, branch: str) -> list[Pull]:
        owner = self.route["repository"].partition("/")[0]
        items = await self.client.read_pages("/pulls", state="all", head=f"{owner}:{branch}")
        return [parse_pull(item) for item in items if is_from_branch(item, "ref", branch)]

    async def create_pull(self, branch: str, title: str, body: str, *, is_draft: bool) -> Pull:
        base = await self.read_base()
        fields = {"head": branch, "base": base, "title": title, "body": body, "draft": is_draft}
        return parse_pull(await self.client.call("POST", "/pulls", fields))

    async def update_pull(self, pull: Pull, title: str, body: str | None) -> Pull:
        fields = {"title": title}
        if body is not None:
            fields["body"] = body
        return parse_pull(await self.client.call("PATCH", f"/pulls/{pull.number}", fields))

    async def list_checks(self, branch: str, commit: str) -> list[Check]:
        """Workflows count too: one may have jobs still to come, or fail without any."""
        jobs = await self._list_check_runs(commit)
        try:
            runs = await self.client.read_pages("/actions/runs", "workflow_runs", head_sha=commit)
        except ForgeError as error:
            if error.is_temporary or jobs is None:
                raise
            runs = []  # a server without Actions
        latest = keep_latest(runs, "workflow_id", "event", "head_branch")
        if jobs is None:
            jobs = []
            for run in latest:
                if run["status"] == "completed":
                    jobs += await self.client.read_pages(f"/actions/runs/{run['id']}/jobs", "jobs")
        else:
            replaced = {run["check_suite_id"] for run in runs if run not in latest}
            jobs = [job for job in jobs if job["check_suite"]["id"] not in replaced]
        statuses = await self.client.read_pages(f"/commits/{commit}/status", "statuses")
        checks = [_parse_run(run, f"workflow {run['name']}") for run in latest]
        checks += [_parse_run(job, job["name"], str(job["id"])) for job in jobs]
        return checks + [parse_status(item, item["state"]) for item in statuses]

    async def _list_check_runs(self, commit: str) -> list[Any] | None:
        """Return None for a fine-grained token, which cannot get this permission."""
        try:
            return await self.client.read_pages(f"/commits/{commit}/check-runs", "check_runs")
        except ForgeError as error:
            if error.status != HTTPStatus.FORBIDDEN:
                raise
        self.caveat = "This token sees Actions and commit statuses, but no checks of other apps."
        return None

    async def read_log(self, commit: str, job: str) -> str:
        """The steps that clean up follow the error, and would fill the end."""
        log = await self.client.read_log(f"/actions/jobs/{job}/logs")
        before, marker, after = log.rpartition("##[error]")
        return before + marker + after.partition("\n")[0] if marker else log

    async def list_comments(self, pull: Pull) -> list[Comment]:
        items = await self.client.read_pages(f"/issues/{pull.number}/comments")
        items += await self.client.read_pages(f"/pulls/{pull.number}/reviews")
        unsent = {item["id"] for item in items if item.get("state") == "PENDING"}
        items += await self.client.read_pages(f"/pulls/{pull.number}/comments")
        return [
            parse_comment(item, item.get("line") or item.get("original_line"))
            for item in items
            if item.get("pull_request_review_id", item["id"]) not in unsent
        ]


def is_from_branch(item: Any, key: str, branch: str) -> bool:
    repository = item["head"]["repo"] or {}  # a deleted fork has none
    return bool(item["head"][key] == branch and repository.get("id") == item["base"]["repo"]["id"])


def parse_pull(item: Any) -> Pull:
    return Pull(
        number=int(item["number"]),
        url=item["html_url"],
        state="merged" if item.get("merged_at") else item["state"],
        head=item["head"]["sha"],
        base=item["base"]["ref"],
        is_draft=bool(item.get("draft")),
    )


def parse_status(item: Any, status: str, job: str = "") -> Check:
    detail = " ".join(filter(None, (item.get("description"), item.get("target_url"))))
    return Check(item["context"], status, status == "pending", job, detail)


def parse_comment(item: Any, line: int | None) -> Comment:
    subject = item.get("path") or item.get("state", "").lower()
    return Comment(
        time=item.get("submitted_at") or item["created_at"],
        author=(item["user"] or {}).get("login", "a deleted user"),
        subject=f"{subject}:{line}" if line else subject,
        text=item["body"] or "",
    )


def _parse_run(item: Any, name: str, job: str = "") -> Check:
    if item["status"] != "completed":
        return Check(name, item["status"], is_pending=True)
    summary = item.get("output", {}).get("summary") or ""
    return Check(name, item["conclusion"], is_pending=False, job=job, detail=summary)
