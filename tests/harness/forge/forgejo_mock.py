"""A mock of the calls of Forgejo 16 that read pull requests, issues and rights.

With another `version`, it stands for a newer Gitea than the tests' real one.
"""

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
    version = "16.0.2+gitea-1.22.0"  # None: it is not served
    is_admin = True  # the token's account
    lists_readers = False  # among the assignees, as Gitea 29 does
    teams = None  # their rights to the code, if an organisation owns the repository
    forbidden = Response(403, {"message": "token does not have at least one of required scope(s)"})

    def _serve_root(self, request: Request) -> Response | None:
        if request.path == "/api/v1/version" and self.version is not None:
            return Response(200, {"version": self.version})
        is_user = request.path == "/api/v1/user"
        return Response(200, self._format_user(self.login)) if is_user else None

    def _serve_issues(self, request: Request, call: list[str]) -> Response | None:
        if call[-1] in ("assets", "dependencies"):
            return Response(200, [])
        if call[-1] == "timeline":
            parent = self.get_pull(call[2]) or self.issues[int(call[2])]
            return Response(200, self._list_events(parent))
        return super()._serve_issues(request, call)

    def _list_events(self, parent) -> list[dict]:
        events = [
            {"id": note.id, "type": "review", "review_id": note.id}
            | {"created_at": note.time, "updated_at": note.updated}
            for note in parent.comments
            if note.verdict not in ("", "pending")
        ]
        if edit := parent.edits.get("title"):
            user = self._format_user(edit.author)
            events.append({"id": 0, "type": "change_title", "created_at": edit.time, "user": user})
        for change in getattr(parent, "label_changes", ()):
            event = self._format_change(change)
            fields = {"type": "label", "user": event["actor"], "body": "1" * change.is_added}
            events.append(event | fields)
        return events

    def _serve_pulls(self, request: Request, call: list[str]) -> Response | None:
        match call:
            case ["GET", "assignees"]:
                has_readers = self.lists_readers or "read" in (self.teams or ())
                logins = [one for one, role in self.roles.items() if has_readers or role != "read"]
                return Response(200, list(map(self._format_user, logins)))
            case ["GET", "teams"] if self.teams is None:
                return Response(405, {"message": "repo is not owned by an organization"})
            case ["GET", "teams"]:
                teams = [{"permission": one, "units_map": {"repo.code": one}} for one in self.teams]
                return Response(200, teams)
            case ["GET", "collaborators", login, _] if not self.is_admin and login != self.login:
                return Response(403, {"message": "Only admins can query all permissions"})
            case ["GET", "pulls", number, "reviews", review, "comments"]:
                notes = [note for note in self.get_pull(number).comments if note.review]
                notes = [note for note in notes if note.review.id == int(review)]
                return Response(200, list(map(self._format_note, notes)))
        return super()._serve_pulls(request, call)

    def _format_repository(self) -> dict:
        return super()._format_repository() | {"permissions": {"admin": self.is_admin}}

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
        if note.path:
            return fields | {"position": 1, "original_position": 0, "resolver": None}
        if note.verdict:
            fields["updated_at"] = note.time  # an edit does not move it
        count = sum(other.review is note for pull in self.pulls for other in pull.comments)
        return fields | {"dismissed": note.verdict == "dismissed", "comments_count": count}
