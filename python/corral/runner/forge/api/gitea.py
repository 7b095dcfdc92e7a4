"""Gitea and Forgejo, where their API differs from GitHub's."""

from urllib.parse import quote

from corral.runner.forge.api import github
from corral.runner.forge.api.base import Check, Comment, Pull, keep_latest


class Gitea(github.GitHub):
    scopes = "the scopes write:repository and read:issue"
    commit_key = "id"

    def locate_api(self) -> str:
        return f"{self.route['url']}/api/v1/repos/{quote(self.route['repository'])}"

    async def check_access(self) -> None:
        await super().check_access()
        await self.client.find("/issues/comments", limit=1, page=1)

    async def list_pulls(self, branch: str) -> list[Pull]:
        """No list can be filtered by branch, and the direct look-up finds only the first."""
        base = quote(await self.read_base(), safe="")
        first = await self.client.find(f"/pulls/{base}/{quote(branch)}")
        items = [first] if first else []
        if not first or first["state"] != "open":
            items += await self.client.read_pages("/pulls", state="open")
            items += await self.client.call("GET", "/pulls", state="closed", sort="recentupdate")
        own = [item for item in items if github.is_from_branch(item, "label", branch)]
        return [github.parse_pull(item) for item in own]

    async def find_pull(self, branch: str) -> Pull | None:
        """The reported head follows the branch even after a merge. The ref does not."""
        pull = await super().find_pull(branch)
        if pull is None or pull.state == "open":
            return pull
        refs = await self.client.call("GET", f"/git/refs/pull/{pull.number}/head")
        ref = refs[0] if isinstance(refs, list) else refs
        return pull._replace(head=ref["object"]["sha"])

    async def create_pull(self, branch: str, title: str, body: str, *, is_draft: bool) -> Pull:
        if is_draft:
            title = _mark_draft(title)
        return await super().create_pull(branch, title, body, is_draft=is_draft)

    async def update_pull(self, pull: Pull, title: str, body: str | None) -> Pull:
        if pull.is_draft:
            title = _mark_draft(title)
        return await super().update_pull(pull, title, body)

    async def list_checks(self, branch: str, commit: str) -> list[Check]:
        items = await self.client.read_pages(f"/commits/{commit}/statuses", sort="highestindex")
        return [
            github.parse_status(item, item["status"], item["target_url"])
            for item in keep_latest(items, "context")
        ]

    async def read_log(self, commit: str, job: str) -> str:
        """A status names its job only by its page. Gitea has these calls since 1.25."""
        if "/actions/runs/" not in job:
            return ""
        for run in await self.client.read_pages("/actions/runs", "workflow_runs", head_sha=commit):
            for item in await self.client.read_pages(f"/actions/runs/{run['id']}/jobs", "jobs"):
                if item["html_url"].endswith(job):
                    return await self.client.read_log(f"/actions/jobs/{item['id']}/logs")
        return ""

    async def list_comments(self, pull: Pull) -> list[Comment]:
        items = await self.client.call("GET", f"/issues/{pull.number}/comments")
        reviews = f"/pulls/{pull.number}/reviews"
        for review in await self.client.read_pages(reviews):
            if review["state"] not in ("PENDING", "REQUEST_REVIEW"):
                items.append(review)
                if review["comments_count"]:
                    items += await self.client.call("GET", f"{reviews}/{review['id']}/comments")
        return [
            github.parse_comment(item, item.get("position") or item.get("original_position"))
            for item in items
        ]


def _mark_draft(title: str) -> str:
    return "WIP: " + title.removeprefix("WIP: ")
