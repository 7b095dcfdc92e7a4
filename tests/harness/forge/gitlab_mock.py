"""A mock of GitLab's REST API."""

import json
import re
from urllib.parse import quote

from tests.harness.forge.mock_server import (
    ForgeMock,
    Job,
    MockIssue,
    MockPull,
    Note,
    Request,
    Response,
)

STATUSES = {
    "pending": "running",
    "queued": "created",
    "waiting": "manual",
    "failure": "failed",
    "cancelled": "canceled",
}
SYSTEM_NOTES = {
    "approved": "approved this merge request",
    "changes requested": "requested changes",
    "dismissed": "unapproved this merge request",
}
EDIT_NOTES = {
    "title": "<p>changed title from <code>a</code> to <code>b</code></p>",
    "body": "changed the description",
}
REVIEWER_STATES = {"approved": "approved", "changes requested": "requested_changes"}
TRIGGER_ID = 1_000_000
DANGLING_SOURCES = ("webide", "duo_workflow", "security_orchestration_policy")


class GitLabMock(ForgeMock):
    """GitLab, with a project in a subgroup. A description's `/merge` merges."""

    kind = "gitlab"
    repository = "acme/web/shop"
    token = "dummy-gitlab-7c2e9b4a1f6d8053b7e2"
    api_path = f"/api/v4/projects/{quote(repository, safe='')}"
    unauthorized = Response(401, {"error": "invalid_token", "error_description": "Expired."})
    forbidden = Response(403, {"error": "insufficient_scope", "scope": "api"})
    unassigned: tuple[str, ...] = ()  # all others who give a verdict are assigned reviewers
    is_throttled = False  # as in the minute after an update, when notes do not move `updated_at`

    def _add_note(self, parent, author: str, text: str, time: str, **fields) -> Note:
        updated = parent.updated
        note = super()._add_note(parent, author, text, time, **fields)
        if self.is_throttled:
            parent.updated = updated
        return note

    def _serve_root(self, request: Request) -> Response | None:
        if request.path == "/api/graphql":
            return self._serve_graphql(**json.loads(request.body))
        match request.path.split("/")[3:]:
            case ["user"]:
                return Response(200, self._format_user(self.login))
            case ["users", number]:
                login = list(self.roles)[int(number) - 1]
                return Response(200, self._format_user(login) | {"bot": self.roles[login] == "bot"})
        return None

    def _serve_graphql(self, query: str, variables: dict) -> Response:
        if not self.has_graphql:
            return Response(200, {"errors": [{"message": "Field 'workItems' doesn't exist"}]})
        if "diffStatsSummary" in query:
            pull = {"diffStatsSummary": self.count_lines(self.get_pull(variables["iid"]))}
            return Response(200, {"data": {"project": {"mergeRequest": pull}}})
        issue = self.issues[int(variables["iid"])]
        if "blockedByCount" in query and not self.links.is_offered:
            return Response(200, {"errors": [{"message": "Field 'blockedByCount' doesn't exist"}]})
        if "blockedByCount" in query:
            count = {"blockedByCount": self.links.count_open(issue.number)}
            return Response(200, {"data": {"project": {"issue": count}}})
        edit = issue.edits.get("body")
        editor = edit and {"username": edit.author}
        description = {"lastEditedAt": edit and edit.time, "lastEditedBy": editor}
        item = {"createdAt": issue.created, "widgets": [{}, description]}
        return Response(200, {"data": {"project": {"workItems": {"nodes": [item]}}}})

    def _serve_pulls(self, request: Request, call: list[str]) -> Response | None:
        fields = json.loads(request.body or "{}")
        match call:
            case ["GET", "merge_requests"]:
                branch = request.query.get("source_branch", "")
                pulls = [pull for pull in self.pulls[::-1] if branch in ("", pull.branch)]
                if request.query.get("state") == "opened":
                    pulls = [pull for pull in pulls if pull.state == "open"]
                pulls = self._keep_updated(request, pulls)
                return self._paginate(request, pulls, format_item=self._format_pull)
            case ["POST", "merge_requests"]:
                return self._create_pull(fields)
            case ["PUT", "merge_requests", number] if pull := self.get_pull(number):
                return Response(200, self._edit_pull(pull, fields))
            case ["GET", "merge_requests", number, *rest] if pull := self.get_pull(number):
                return self._serve_pull(request, pull, rest)
            case ["GET", "members", "all"]:
                logins = [login for login in self.roles if request.query.get("query", "") in login]
                return self._paginate(request, logins, format_item=self._format_member)
        return None

    def _create_pull(self, fields: dict) -> Response:
        values = [fields.get(key) for key in ("source_branch", "target_branch", "title")]
        if not all(values):
            return Response(400, {"error": "a parameter is missing"})
        if pull := self._add_pull(*values):
            return Response(201, self._edit_pull(pull, fields))
        return Response(409, {"message": ["Another open merge request already exists"]})

    def _serve_pull(self, request: Request, pull: MockPull, path: list[str]) -> Response | None:
        verdicts = {n.author: n.verdict for n in pull.comments if n.verdict in SYSTEM_NOTES}
        reviewers = [
            {
                "user": self._format_user(login),
                "state": REVIEWER_STATES.get(verdict, "unapproved"),
                "created_at": "2026-01-01T00:00:00.000Z",
            }
            for login, verdict in verdicts.items()
            if login not in self.unassigned
        ]
        match path:
            case []:
                return Response(200, self._format_pull(pull) | self._format_details(pull))
            case ["discussions"]:
                return self._paginate(request, self._list_discussions(pull))
            case ["reviewers"]:
                return self._paginate(request, reviewers)
            case ["approvals"]:
                users = [{"user": self._format_user(one)} for one in self._list_approvers(pull)]
                return Response(200, {"approved_by": users})
        return None

    def _list_approvers(self, pull: MockPull) -> list[str]:
        """A request for changes withdraws only an assigned reviewer's approval."""
        verdicts = {}
        for note in pull.comments:
            keeps_approval = note.verdict == "changes requested" and note.author in self.unassigned
            if note.verdict in SYSTEM_NOTES and not keeps_approval:
                verdicts[note.author] = note.verdict
        return [login for login, verdict in verdicts.items() if verdict == "approved"]

    def _serve_issues(self, request: Request, call: list[str]) -> Response | None:
        match call:
            case ["GET", "issues", *_] if not (self.has_issues and self.may_read_issues):
                return Response(403, {"message": "403 Forbidden"})
            case ["GET", "issues"]:
                return self._paginate(
                    request, list(map(self._format_issue, self._list_issues(request)))
                )
            case ["GET", "issues", number, "resource_label_events"]:
                changes = self.issues[int(number)].label_changes
                return self._paginate(request, changes, format_item=self._format_change)
            case ["GET", "issues", number] if issue := self.issues.get(int(number)):
                return Response(200, self._format_issue(issue))
            case ["GET", "issues", number, "discussions"] if issue := self.issues.get(int(number)):
                return self._paginate(request, self._list_discussions(issue))
        return None

    def _serve_commits(self, request: Request, call: list[str]) -> Response | None:
        match call:
            case ["GET", "repository", "branches", name] if commit := self.read_branch(name):
                return Response(200, {"commit": {"id": commit}})
            case ["GET", "repository", "commits", _, "statuses"]:
                run = request.query["pipeline_id"]
                jobs = list(map(_format_job, self._list_run_jobs(run)))
                return self._paginate(request, jobs + self._list_triggers(run))
            case ["GET", "pipelines", *rest]:
                return self._serve_pipelines(request, rest)
            case ["GET", "jobs", job, "trace"] if int(job) <= len(self.jobs):
                return Response(200, self.jobs[int(job) - 1].log.encode())
        return None

    def _serve_pipelines(self, request: Request, path: list[str]) -> Response | None:
        match path:
            case []:
                runs = [run for run in self._list_runs(request.query["sha"]) if run.run != "child"]
                return self._paginate(request, runs, format_item=self._format_pipeline)
            case [run]:
                first = self.jobs[int(run) - 1]
                [found] = [one for one in self._list_runs(first.commit) if one.id == first.id]
                return Response(200, {"yaml_errors": None} | self._format_pipeline(found))
            case [run, "jobs"]:
                jobs = list(map(_format_build, self._list_run_jobs(run)))
                jobs = [job for job in jobs if request.query.get("scope") in (None, job["status"])]
                return self._paginate(request, jobs)
            case [run, "bridges"]:
                return self._paginate(request, self._list_triggers(run))
        return None

    def _list_triggers(self, run_id: str) -> list[dict]:
        """A trigger without a strategy passes whatever its child does."""
        parent = self.jobs[int(run_id) - 1]
        if parent.run:
            return []
        trigger = _format_job(parent._replace(id=TRIGGER_ID, name="trigger", state="success"))
        children = [run for run in self._list_runs(parent.commit) if run.run == "child"]
        return [trigger | {"downstream_pipeline": self._format_pipeline(run)} for run in children]

    def _list_discussions(self, parent) -> list[dict]:
        """A review is its comments, a plain note with its text, and a system note."""
        notes = []
        for note in parent.comments:
            if (note.review or note).verdict == "pending":
                continue
            fields = self._format_note(note, parent)
            if note.text:
                notes.append(fields)
            if note.verdict in SYSTEM_NOTES:
                body = SYSTEM_NOTES[note.verdict]
                notes.append(fields | {"id": 1_000_000 + note.id, "system": True, "body": body})
        for number, (name, edit) in enumerate(parent.edits.items(), start=2_000_000):
            note = Note(number, edit.time, edit.author, EDIT_NOTES[name])
            notes.append(self._format_note(note, parent) | {"system": True})
        return [{"id": f"{note['id']:040x}", "notes": [note]} for note in notes]

    def _edit_pull(self, pull: MockPull, fields: dict) -> dict:
        pull.title = fields.get("title", pull.title)
        pull.body = fields.get("description", pull.body)
        pull.base = fields.get("target_branch", pull.base)
        pull.is_draft = pull.title.startswith("Draft:")
        pull.updated = self._tick()
        if re.search(r"(?im)^/merge(\s|$)", pull.body.replace("\r", "").strip()):
            self.end_pull(pull.number, "merged")
        return self._format_pull(pull)

    def _format_repository(self) -> dict:
        return {"id": 1, "default_branch": "main", "issues_enabled": self.has_issues}

    def _format_user(self, login: str) -> dict:
        self.roles.setdefault(login, "read")
        return {"id": list(self.roles).index(login) + 1, "username": login, "state": "active"}

    def _format_member(self, login: str) -> dict:
        level = 20 if self.roles[login] == "read" else 30
        return self._format_user(login) | {"access_level": level}

    def _format_text(self, item, page: str) -> dict:
        return {
            "id": 1000 + item.number,
            "iid": item.number,
            "web_url": f"{self.url}/{self.repository}/-/{page}/{item.number}",
            "state": "opened" if item.state == "open" else item.state,
            "title": item.title,
            "description": item.body or None,
            "author": self._format_user(item.author),
        }

    def _format_issue(self, issue: MockIssue) -> dict:
        return self._format_text(issue, "issues") | {
            "confidential": issue.is_confidential,
            "labels": issue.labels,
            "assignees": list(map(self._format_user, self.links.assignees[issue.number])),
            "updated_at": issue.updated,
        }

    def _format_change(self, change) -> dict:
        return {
            "id": change.id,
            "action": "add" if change.is_added else "remove",
            "user": self._format_user(change.author),
            "label": {"name": change.label},
            "created_at": _format_time(change.time),
        }

    def _format_pull(self, pull: MockPull) -> dict:
        return self._format_text(pull, "merge_requests") | {
            "draft": pull.is_draft,
            "sha": self._read_head(pull),
            "updated_at": _format_time(pull.updated),
            "merged_at": _format_time(pull.updated) if pull.state == "merged" else None,
            "source_branch": pull.branch,
            "target_branch": pull.base,
            "source_project_id": 2 if pull.is_fork else 1,
            "target_project_id": 1,
            "merge_when_pipeline_succeeds": pull.merges_itself,
            "merge_user": self._format_user(pull.ended_by) if pull.state == "merged" else None,
            "closed_by": self._format_user(pull.ended_by) if pull.state == "closed" else None,
        }

    def _format_details(self, pull: MockPull) -> dict:
        has_conflict = not self.is_comparing and self.has_conflict(pull)
        if self.is_comparing:
            status, detailed = "checking", "checking"
        elif has_conflict:
            status, detailed = "cannot_be_merged", "conflict"
        else:
            status, detailed = "can_be_merged", "mergeable"
        return {
            "merge_status": status,
            "detailed_merge_status": "draft_status" if pull.is_draft else detailed,
            "has_conflicts": has_conflict,
            "head_pipeline": self._find_head_pipeline(pull),
        }

    def _find_head_pipeline(self, pull: MockPull) -> dict | None:
        """The merge request's own pipelines come first, and then the newest."""
        runs = [run for run in self._list_runs(self._read_head(pull)) if run.run != "child"]
        refs = (pull.branch, f"refs/merge-requests/{pull.number}/head")
        pipelines = [one for one in map(self._format_pipeline, runs) if one["ref"] in refs]
        pipelines = [one for one in pipelines if one["source"] not in DANGLING_SOURCES]
        return max(pipelines, key=lambda one: (refs.index(one["ref"]), one["id"]), default=None)

    def _format_pipeline(self, run: Job) -> dict:
        branches = [pull.branch for pull in self.pulls if self._read_head(pull) == run.commit]
        fields = {
            "id": run.id,
            "project_id": 1,
            "sha": run.commit,
            "ref": branches[0] if branches else "main",
            "source": "push",
            "status": STATUSES.get(run.state, run.state),
        }
        return fields | self.runs.get(run.run, {})

    def _format_note(self, note: Note, parent) -> dict:
        fields = {
            "id": note.id,
            "body": note.text,
            "author": self._format_user(note.author),
            "created_at": _format_time(note.time),
            "updated_at": _format_time(note.updated),
            "system": False,
            "internal": note.is_hidden,
            "resolvable": bool(note.path),
        }
        if note.path:
            head = "f" * 40 if note.is_outdated else self._read_head(parent)
            fields["position"] = {"new_path": note.path, "new_line": 1, "head_sha": head}
            fields["resolved"] = note.is_resolved
        return fields


def _format_time(time: str) -> str:
    return time.replace("Z", ".000+00:00")


def _format_job(job: Job) -> dict:
    status = STATUSES.get(job.state, job.state)
    return {"id": job.id, "name": job.name, "status": status, "allow_failure": False}


def _format_build(job: Job) -> dict:
    """Unlike a commit's status, a job says why it has failed."""
    fields = {"started_at": "2026-01-01T00:00:00.000Z" if job.has_started else None}
    if job.state == "failure":
        fields["failure_reason"] = job.reason or "script_failure"
    return _format_job(job) | fields
