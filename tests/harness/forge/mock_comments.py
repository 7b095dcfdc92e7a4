"""The mocks' calls with which Corral posts, reads and edits its own comments."""

import json


def serve_comments(forge, request, call):
    """Return a response's status, body and headers, or None for any other call."""
    is_gitlab = forge.kind == "gitlab"
    note_id = None
    match call:
        case [_, "issues" | "merge_requests" as kind, number, "notes", *rest] if is_gitlab:
            find = forge.issues.get if kind == "issues" else forge.get_pull
            parents = [find(int(number))]
            note_id = int(rest[0]) if rest else None
        case [_, "issues", "comments", text] if not is_gitlab:
            parents = [*forge.issues.values(), *forge.pulls]
            note_id = int(text)
        case ["POST", "issues", number, "comments"] if not is_gitlab:
            parents = [forge.get_pull(number) or forge.issues.get(int(number))]
        case _:
            return None
    if request.method != "GET" and not forge.may_comment:
        return 403, forge.forbidden.body
    if None in parents:
        return 404, {"message": "Not Found"}
    if note_id is None:
        return _serve_list(forge, request, parents[0])
    for parent in parents:
        for note in parent.comments:
            if note.id == note_id:
                return _serve_note(forge, request, note, parent)
    return 404, {"message": "Not Found"}


def _serve_list(forge, request, parent):
    if request.method == "POST":
        text = json.loads(request.body)["body"]
        note = forge._add_note(parent, forge.login, text, forge._tick())
        return 201, _format_note(forge, note, parent)
    newest_first = [_format_note(forge, note, parent) for note in parent.comments[::-1]]
    page = forge._paginate(request, newest_first)
    return page.status, page.body, page.headers


def _serve_note(forge, request, note, parent):
    if request.method != "GET":
        assert request.method == ("PUT" if forge.kind == "gitlab" else "PATCH")
        if forge.kind == "gitlab" and note.author != forge.login:
            return 403, forge.forbidden.body
        forge.edit_comment(note, forge.login, json.loads(request.body)["body"])
        parent.updated = note.updated
    return 200, _format_note(forge, note, parent)


def _format_note(forge, note, parent):
    return forge._format_note(note, parent) if forge.kind == "gitlab" else forge._format_note(note)
