"""A mock of the calls of Forgejo 16 that read a pull request. Real Gitea covers the others."""

from tests.harness.forge.github_mock import GitHubMock
from tests.harness.forge.mock_server import Job, MockPull, Note, Request, Response

RUN_ID_OFFSET = 500  # the API's ids are the server's, and a page's number is the repository's


class ForgejoMock(GitHubMock):
    """Forgejo, which shares most of its JSON with GitHub."""

    kind = "gitea"
    api_path = "/api/v1/repos/acme/shop"
    git_user = None
    has_etags = False
    has_job_calls = True  # which are new in 16
    forbidden = Response(403, {"message": "token does not have at least one of required scope(s)"})

    def _serve_root(self, request: Request) -> Response | None:
        is_user = request.path == "/api/v1/user"
        return Response(200, self._format_user(self.login)) if is_user else None

    def _serve_issues(self, request: Request, call: list[str]) -> Response | None:
        if call[-1] == "timeline":
            return Response(200, [])
        return super()._serve_issues(request, call)

    def _serve_commits(self, request: Request, call: list[str]) -> Response | None:
        match call:
            case ["GET", "branches", *name] if commit := self.read_branch("/".join(name)):
                return Response(200, {"commit": {"id": commit}})
            case ["GET", "commits", commit, "statuses"]:
                statuses = [
                    self._format_status(run, position, job)
                    for run in self._list_runs(commit)
                    for position, job in enumerate(self._list_run_jobs(run.id))
                ]
                return self._paginate(request, statuses)
            case ["GET", "actions", "runs"]:
                runs = self._list_runs(request.query["head_sha"])
                return self._paginate(request, runs, "workflow_runs", self._format_run)
            case ["GET", "actions", "runs", run, "jobs"] if self.has_job_calls:
                jobs = self._list_run_jobs(int(run) - RUN_ID_OFFSET)
                return Response(200, [{"id": job.id, "name": job.name} for job in jobs])
            case ["GET", "actions", "jobs", job, "logs"] if self.has_job_calls:
                return Response(200, self.jobs[int(job) - 1].log.encode())
        return None

    def _paginate(self, request: Request, items: list, key: str = "", format_item=None) -> Response:
        query = request.query | {"per_page": request.query.get("limit", "1000")}
        return super()._paginate(request._replace(query=query), items, key, format_item)

    def _format_run(self, run: Job) -> dict:
        page = f"{self.url}/{self.repository}/actions/runs/{run.id}"
        return {"id": run.id + RUN_ID_OFFSET, "html_url": page}

    def _format_status(self, run: Job, position: int, job: Job) -> dict:
        return {
            "id": job.id,
            "context": f"CI / {job.name} ({'pull_request' if run.run else 'push'})",
            "status": job.state,
            "description": "Failing after 3s" if job.state == "failure" else "",
            "target_url": f"/{self.repository}/actions/runs/{run.id}/jobs/{position}",
        }

    def _format_pull(self, pull: MockPull) -> dict:
        fields = super()._format_pull(pull)
        fields["head"]["label"] = pull.branch
        return fields

    def _format_note(self, note: Note) -> dict:
        fields = super()._format_note(note)
        if note.verdict == "changes requested":
            fields["state"] = "REQUEST_CHANGES"
        return fields | {"dismissed": note.verdict == "dismissed", "comments_count": 0}
