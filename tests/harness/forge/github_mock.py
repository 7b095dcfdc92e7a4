"""A mock of GitHub's REST API, and of the GraphQL fields that Corral reads."""

import json
from functools import partial

from tests.harness.forge.mock_server import ForgeMock, Job, MockPull, Note, Request, Response

OPEN_STATUSES = {"pending": "in_progress", "queued": "queued", "waiting": "waiting"}
ACTIONS_APP = 15368


class GitHubMock(ForgeMock):
    """GitHub Enterprise Server. A fine-grained token cannot read check runs."""

    kind = "github"
    repository = "acme/shop"
    token = "dummy-github-4f9a1c7e2b8d6035a1c9"
    api_path = "/api/v3/repos/acme/shop"
    git_user = "x-access-token"
    is_fine_grained = False
    has_etags = True
    is_free = False  # a private repository on the free plan has no rules
    is_blocked = False  # by the base's rules
    protected_checks = ()  # what `main` requires by its protection, as names and apps
    ruleset_checks = ()  # and by a ruleset
    has_reviewers = True  # otherwise a timer holds the waiting jobs
    unauthorized = Response(401, {"message": "Bad credentials"})
    forbidden = Response(403, {"message": "Resource not accessible by personal access token"})

    def _choose_number(self, siblings: list) -> int:
        return super()._choose_number([*self.pulls, *self.issues.values()])

    def _refuse_for_limit(self, name: str) -> Response:
        message = "API rate limit already exceeded for user ID 1."
        if name != "graphql":
            return Response(403, {"message": message})
        error = {"type": "RATE_LIMIT", "code": "graphql_rate_limit", "message": message}
        return Response(200, {"errors": [error]})

    def _serve_root(self, request: Request) -> Response | None:
        match request.method, request.path:
            case "GET", "/api/v3/user":
                return Response(200, self._format_user(self.login) | {"id": 7})
            case "POST", "/api/graphql":
                return self._serve_graphql(**json.loads(request.body))
        return None

    def _serve_graphql(self, query: str, variables: dict) -> Response:
        if not self.has_graphql:
            error = {"type": "FORBIDDEN", **self.forbidden.body}
            return Response(200, {"data": {"repository": None}, "errors": [error]})
        kind = "pullRequest" if "pullRequest(" in query else "issue"
        parent = self.get_pull(variables["number"]) or self.issues[variables["number"]]
        lists = {"comments": [], "reviews": [], "reviewThreads": []}
        for note in parent.comments:
            node = {"id": f"N_{note.id}", "isMinimized": note.is_hidden} | _format_edit(note.edit)
            if note.path:
                thread = {"isResolved": note.is_resolved, "comments": {"nodes": [node]}}
                lists["reviewThreads"].append(thread)
            else:
                lists["reviews" if note.verdict else "comments"].append(node)
        fields = {}
        if "isInMergeQueue" in query:
            fields["isInMergeQueue"] = parent.is_queued
        if "closedByPullRequestsReferences" in query:
            pulls = [one for one in self.links.list_closing(parent.number) if one.state != "closed"]
            fields["closedByPullRequestsReferences"] = {
                "nodes": list(map(self._format_node, pulls))
            }
        if "RENAMED_TITLE_EVENT" in query:
            renames = filter(None, [parent.edits.get("title")])
            nodes = [{"createdAt": one.time, "actor": {"login": one.author}} for one in renames]
            fields |= {"createdAt": parent.created, "timelineItems": {"nodes": nodes}}
            fields |= _format_edit(parent.edits.get("body"))
        for name in lists.keys() & variables.keys():
            start = int(variables[name] or 0)
            end = start + self.page_size
            info = {"hasNextPage": end < len(lists[name]), "endCursor": str(end)}
            fields[name] = {"pageInfo": info, "nodes": lists[name][start:end]}
        return Response(200, {"data": {"repository": {kind: fields}}})

    def _format_node(self, pull: MockPull) -> dict:
        url = self._format_text(pull, "pull")["html_url"]
        return {"number": pull.number, "url": url, "state": pull.state.upper()}

    def _serve_pulls(self, request: Request, call: list[str]) -> Response | None:
        fields = json.loads(request.body or "{}")
        match call:
            case ["GET", "pulls"]:
                branch = request.query.get("head", "").partition(":")[2]
                state = request.query.get("state", "open")
                pulls = [pull for pull in self.pulls[::-1] if branch in ("", pull.branch)]
                pulls = [pull for pull in pulls if state in ("all", _format_state(pull))]
                return self._paginate(request, pulls, format_item=self._format_pull)
            case ["POST", "pulls"]:
                return self._create_pull(fields)
            case [method, "pulls", number, *rest] if pull := self.get_pull(number):
                return self._serve_pull(request, pull, [method, *rest], fields)
            case ["GET", "collaborators", login, "permission"]:
                role = "read" if self.roles.get(login, "read") == "read" else "write"
                return Response(200, {"permission": role, "user": self._format_user(login)})
        return None

    def _serve_pull(
        self, request: Request, pull: MockPull, call: list[str], fields: dict
    ) -> Response | None:
        match call:
            case ["GET"]:
                details = self._format_details(pull) | self.count_lines(pull)
                return Response(200, self._format_pull(pull) | details)
            case ["PATCH"]:
                pull.title = fields.get("title", pull.title)
                pull.body = fields.get("body", pull.body)
                pull.base = fields.get("base", pull.base)
                pull.updated = self._tick()
                return Response(200, self._format_pull(pull))
            case ["GET", "comments"]:
                notes = [note for note in pull.comments if note.path]
                return self._paginate(request, notes, format_item=self._format_note)
            case ["GET", "reviews"]:
                notes = [note for note in pull.comments if note.verdict]
                return self._paginate(request, notes, format_item=self._format_note)
        return None

    def _create_pull(self, fields: dict) -> Response:
        if not all(self.read_branch(fields.get(key, "")) for key in ("head", "base")):
            return Response(422, {"message": "Validation Failed"})
        pull = self._add_pull(fields["head"], fields["base"], fields["title"])
        if pull is None:
            errors = [{"code": "custom", "message": "A pull request already exists."}]
            return Response(422, {"message": "Validation Failed", "errors": errors})
        pull.body = fields.get("body", "")
        pull.is_draft = fields.get("draft", False)
        return Response(201, self._format_pull(pull))

    def _serve_issues(self, request: Request, call: list[str]) -> Response | None:
        if call[:2] != ["GET", "issues"]:
            return None
        pull = self.get_pull(call[2]) if call[2:] else None
        if not pull and not self.may_read_issues:
            return self.forbidden
        if not call[2:]:
            issues = self._list_issues(request) if self.has_issues else []
            return self._paginate(request, issues, format_item=self._format_issue)
        if not pull and not self.has_issues:
            return Response(410, {"message": "Issues are disabled for this repo"})
        issue = pull or self.issues.get(int(call[2]))
        if issue is None:
            return None
        if call[3:] == ["comments"]:
            notes = [note for note in issue.comments if not note.path and not note.verdict]
            return self._paginate(request, notes, format_item=self._format_note)
        if call[3:] == ["events"]:
            return self._paginate(request, issue.label_changes, format_item=self._format_change)
        return Response(200, self._format_issue(issue))

    def _format_change(self, change) -> dict:
        return {
            "id": change.id,
            "event": "labeled" if change.is_added else "unlabeled",
            "actor": self._format_user(change.author),
            "label": {"name": change.label},
            "created_at": change.time,
        }

    def _serve_commits(self, request: Request, call: list[str]) -> Response | None:
        match call:
            case ["GET", "branches", *name] if commit := self.read_branch("/".join(name)):
                protection = self._format_protection("/".join(name))
                return Response(200, {"commit": {"sha": commit}, "protection": protection})
            case ["GET", "rules", "branches", *_] if self.is_free:
                return self.forbidden
            case ["GET", "rules", "branches", *name]:
                return self._paginate(request, self._list_rules("/".join(name)))
            case ["GET", "check-runs", _, "annotations"] if self.is_fine_grained:
                return self.forbidden
            case ["GET", "check-runs", job, "annotations"]:
                reasons = filter(None, [self.jobs[int(job) - 1].reason])
                items = [{"annotation_level": "failure", "message": text} for text in reasons]
                return self._paginate(request, items)
            case ["GET", "commits", _, "status"]:
                return self._paginate(request, [], "statuses")
            case ["GET", "commits", _, "check-runs"] if self.is_fine_grained:
                return self.forbidden
            case ["GET", "commits", commit, "check-runs"]:
                suites = {run.run: run.id for run in self._list_runs(commit)}
                format_item = partial(_format_check_run, suites)
                return self._paginate(request, self._list_jobs(commit), "check_runs", format_item)
            case ["GET", "actions", *rest]:
                return self._serve_actions(request, rest)
        return None

    def _serve_actions(self, request: Request, path: list[str]) -> Response | None:
        match path:
            case ["runs"]:
                runs = self._list_runs(request.query["head_sha"])
                return self._paginate(request, runs, "workflow_runs", self._format_run)
            case ["runs", run, "jobs"]:
                return self._paginate(request, self._list_run_jobs(run), "jobs", _format_steps)
            case ["runs", _, "pending_deployments"]:
                if not self.has_reviewers:
                    return Response(200, [{"wait_timer": 30, "reviewers": []}])
                reviewer = {"type": "User", "reviewer": self._format_user(self.login)}
                return Response(200, [{"wait_timer": 0, "reviewers": [reviewer]}])
            case ["jobs", job, "logs"]:
                return Response(302, headers={"Location": f"{self.url}/storage/{job}?sig=a%2Fb"})
        return None

    def _format_run(self, run: Job) -> dict:
        fields = {"check_suite_id": run.id, "workflow_id": 1, "path": ".github/workflows/ci.yml"}
        fields["event"] = "pull_request" if run.run else "push"
        return _format_job(run) | fields | self.runs.get(run.run, {})

    def _format_protection(self, branch: str) -> dict:
        required = self.protected_checks if branch == "main" else ()
        checks = {
            "enforcement_level": "non_admins" if required else "off",
            "contexts": [name for name, _ in required],
            "checks": [{"context": name, "app_id": app} for name, app in required],
        }
        return {"enabled": bool(required), "required_status_checks": checks}

    def _list_rules(self, branch: str) -> list[dict]:
        if branch != "main" or not self.ruleset_checks:
            return []
        checks = [
            {"context": name, "integration_id": app} if app else {"context": name}
            for name, app in self.ruleset_checks
        ]
        rule = {"type": "required_status_checks", "parameters": {"required_status_checks": checks}}
        return [{"type": "deletion"}, rule]

    def _format_repository(self) -> dict:
        return {"id": 1, "default_branch": "main", "has_issues": self.has_issues, "fork": False}

    def _format_user(self, login: str) -> dict:
        return {"login": login, "type": "Bot" if self.roles.get(login) == "bot" else "User"}

    def _format_text(self, item, page: str) -> dict:
        return {
            "number": item.number,
            "html_url": f"{self.url}/{self.repository}/{page}/{item.number}",
            "state": _format_state(item),
            "title": item.title,
            "body": item.body or None,
            "user": self._format_user(item.author),
        }

    def _format_issue(self, issue) -> dict:
        if not isinstance(issue, MockPull):
            labels = [{"name": label} for label in issue.labels]
            fields = {"labels": labels, "updated_at": issue.updated}
            fields["assignees"] = list(map(self._format_user, self.links.assignees[issue.number]))
            fields["issue_dependencies_summary"] = {
                "blocked_by": self.links.count_open(issue.number)
            }
            return self._format_text(issue, "issues") | fields
        fields = self._format_text(issue, "pull")
        closer = self._format_user(issue.ended_by) if issue.ended_by else None
        merged_at = issue.updated if issue.state == "merged" else None
        pull = {"html_url": fields["html_url"], "merged_at": merged_at}
        return fields | {"pull_request": pull, "closed_by": closer}

    def _format_pull(self, pull: MockPull) -> dict:
        head = self._read_head(pull)
        return self._format_text(pull, "pull") | {
            "updated_at": pull.updated,
            "merged_at": pull.updated if pull.state == "merged" else None,
            "draft": pull.is_draft,
            "auto_merge": {"merge_method": "merge"} if pull.merges_itself else None,
            "head": {"ref": pull.branch, "sha": head, "repo": {"id": 2 if pull.is_fork else 1}},
            "base": {"ref": pull.base, "repo": {"id": 1}},
        }

    def _format_details(self, pull: MockPull) -> dict:
        merger = self._format_user(pull.ended_by) if pull.state == "merged" else None
        if self.is_comparing or pull.state != "open":
            return {"mergeable": None, "mergeable_state": "unknown", "merged_by": merger}
        if self.has_conflict(pull):
            return {"mergeable": False, "mergeable_state": "dirty", "merged_by": None}
        state = "blocked" if self.is_blocked else "clean"
        if pull.is_draft:
            state = "draft"
        return {"mergeable": True, "mergeable_state": state, "merged_by": None}

    def _format_note(self, note: Note) -> dict:
        user = self._format_user(note.author)
        fields = {"id": note.id, "node_id": f"N_{note.id}", "user": user, "body": note.text}
        if note.verdict:
            fields["state"] = note.verdict.upper().replace(" ", "_")
        if note.verdict != "pending":
            fields["submitted_at" if note.verdict else "created_at"] = note.time
        if not note.verdict:
            fields["updated_at"] = note.updated
        if note.path:
            fields |= {"path": note.path, "original_line": 1, "subject_type": "line"}
            fields["pull_request_review_id"] = note.review.id
            if not note.is_outdated:
                fields["line"] = 1
        return fields


def _format_edit(edit) -> dict:
    return {"lastEditedAt": edit and edit.time, "editor": edit and {"login": edit.author}}


def _format_state(item) -> str:
    return "open" if item.state == "open" else "closed"


def _format_job(job: Job) -> dict:
    status = OPEN_STATUSES.get(job.state, "completed")
    conclusion = job.state if status == "completed" else None
    return {"id": job.id, "name": job.name, "status": status, "conclusion": conclusion}


def _format_check_run(suites: dict[str, int], job: Job) -> dict:
    return _format_job(job) | {
        "check_suite": {"id": suites[job.run]},
        "app": {"id": ACTIONS_APP, "slug": "github-actions"},
        "output": {"summary": None, "annotations_count": int(bool(job.reason))},
    }


def _format_steps(job: Job) -> dict:
    steps = [{"number": 1, "name": "Set up job"}] if job.has_started else []
    times = {"started_at": "2026-01-01T00:00:00Z", "completed_at": "2026-01-01T00:00:05Z"}
    return _format_job(job) | times | {"steps": steps}
