"""The GitHub mock's responses fit GitHub's published API description."""

import json
import re

import pytest

from corral.runner.forge.api.client import ForgeError
from tests.harness import npm
from tests.harness.forge.facts import ask
from tests.harness.forge.mock_server import STATES
from tests.harness.forge.mocks import GitHubMock

PACKAGE = "@octokit/openapi@24.0.0"
TYPES = {str: "string", int: "integer", bool: "boolean", list: "array", dict: "object"}


@pytest.fixture(scope="module")
def description():
    folder = npm.prefix("github-openapi", PACKAGE) / "node_modules/@octokit/openapi"
    return json.loads((folder / "generated/api.github.com.json").read_text())


def resolve(description, node):
    while "$ref" in node:
        _, *keys = node["$ref"].split("/")
        node = description
        for key in keys:
            node = node[key]
    return node


def find_faults(description, schema, value, place):
    """The mock may omit fields, but every field that it sends must be described."""
    schema = resolve(description, schema)
    if value is None and schema.get("nullable"):
        return []
    if choices := schema.get("oneOf") or schema.get("anyOf"):
        return min((find_faults(description, c, value, place) for c in choices), key=len)
    if parts := schema.get("allOf"):
        properties = {}
        for part in parts:
            properties |= resolve(description, part)["properties"]
        schema = {"type": "object", "properties": properties}
    if schema.get("type") != TYPES.get(type(value)) or value not in schema.get("enum", [value]):
        return [f"{place} is {value!r}"]
    faults = []
    if isinstance(value, list):
        for item in value:
            faults += find_faults(description, schema["items"], item, f"{place}[]")
    elif isinstance(value, dict):
        for key, item in value.items():
            if key in schema["properties"]:
                faults += find_faults(
                    description, schema["properties"][key], item, f"{place}.{key}"
                )
            else:
                faults.append(f"{place}.{key} is not described")
    return faults


def find_route(description, path):
    routes = [r for r in description["paths"] if re.fullmatch(re.sub(r"{.*?}", "[^/]+", r), path)]
    assert routes, f"{path} is not described"
    return min(routes, key=lambda route: route.count("{"))


def use_every_route(mock):
    commit = mock.add_commit("fix", {"cart.py": "ours\n"})
    ask(mock, "check_access")
    pull = ask(mock, "create_pull", "fix", "main", "Fix", "", is_draft=False)
    with pytest.raises(ForgeError, match="already exists"):
        ask(mock, "create_pull", "fix", "main", "Fix", "", is_draft=False)
    ask(mock, "update_pull", pull, "Better", "Why", "")
    ask(mock, "read_pull", 1)
    mock.set_auto_merge(1)
    mock.add_commit("main", {"cart.py": "theirs\n"})
    ask(mock, "read_pull", 1)
    ask(mock, "list_open_pulls")
    ask(mock, "read_own_login")
    ask(mock, "may_write", "ada")
    mock.protected_checks = mock.ruleset_checks = [("unit", None), ("lint", 7)]
    for state in STATES[::-1]:
        mock.set_check(commit, state, state, reason="Why")
        for is_fine_grained in (True, False):
            mock.is_fine_grained = is_fine_grained
            ask(mock, "list_checks", commit, pull)
    ask(mock, "read_log", commit, "1")
    mock.set_role("linter", "bot")
    mock.add_comment(1, "linter", "Thanks")
    mock.add_comment(1, "ada", "Old", "cart.py").is_outdated = True
    for verdict in ("approved", "changes requested", "dismissed", "pending"):
        mock.add_review(1, "ada", verdict, "Text", [("cart.py", "Rename this")])
    ask(mock, "list_comments", pull)
    for state in ("closed", "merged"):
        mock.end_pull(1, state)
        ask(mock, "read_pull", 1)
    ask(mock, "find_pull", "fix")
    number = mock.add_issue("Slow", "", "eve")
    mock.add_issue_comment(number, "ada", "Also here")
    ask(mock, "list_issue_comments", ask(mock, "read_issue", number))
    ask(mock, "read_issue", 99)
    mock.has_issues = False
    ask(mock, "read_issue", number)


def test_responses_of_the_mock_are_described(description, tmp_path):
    exchanges = []

    def record(request):
        response = mock.respond(request)
        # The description leaves out most refusals of a token, and all of GraphQL.
        if request.path.startswith("/api/v3/") and response is not mock.forbidden:
            exchanges.append((request, response))
        return response

    with GitHubMock(tmp_path / "forge") as mock:
        mock.intercept = record
        use_every_route(mock)
    faults = set()
    routes = set()
    for request, response in exchanges:
        route = find_route(description, request.path.removeprefix("/api/v3"))
        routes.add(route)
        operation = description["paths"][route][request.method.lower()]
        known = {resolve(description, item)["name"] for item in operation.get("parameters", [])}
        faults.update(f"{route} has no parameter {name}" for name in request.query.keys() - known)
        described = operation["responses"].get(str(response.status))
        if described is None:
            faults.add(f"{route} has no status {response.status}")
        elif response.body != b"":
            schema = resolve(description, described)["content"]["application/json"]["schema"]
            faults.update(find_faults(description, schema, response.body, route))
    assert sorted(faults) == []
    assert len(routes) >= 18
