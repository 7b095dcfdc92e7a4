"""Uploads on a real Gitea, and on the mocks of GitHub and GitLab."""

import json
import re
import struct
import uuid
import zlib
from urllib.parse import quote, unquote

from tests.harness.forge.gitea import OWNER
from tests.harness.forge.mocks import Response

SIGNATURE = "jwt=a%2Fb&v=1"


def draw_png(shade=0):
    """Return a small picture, which differs for each shade."""

    def chunk(kind, data):
        return (
            struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))
        )

    rows = b"".join(b"\0" + bytes([shade, 16 * row, 200]) * 16 for row in range(16))
    header = chunk(b"IHDR", struct.pack(">IIBBBBB", 16, 16, 8, 2, 0, 0, 0))
    return b"\x89PNG\r\n\x1a\n" + header + chunk(b"IDAT", zlib.compress(rows)) + chunk(b"IEND", b"")


def attach(repository, holder, name, body, user=OWNER):
    """Attach a file on Gitea, and return its link. `holder` is `N` or `comments/ID`."""
    head = f'--cut\r\nContent-Disposition: form-data; name="attachment"; filename="{name}"\r\n\r\n'
    path = f"/repos/{repository.repository}/issues/{holder}/assets?name={quote(name)}"
    form = head.encode() + body + b"\r\n--cut--\r\n"
    answer = repository.server.post(path, form, "multipart/form-data; boundary=cut", user)
    return f"/attachments/{json.loads(answer)['uuid']}"


class MockUploads:
    """A mock's uploads. Each download redirects to `storage`, a second mock.

    GitHub signs an image's link in a rendered text, and opens no other link unless `is_public`.
    """

    def __init__(self, mock, storage):
        self.is_public = False
        self._mock = mock
        self._storage = storage
        self._bodies = {}
        mock.intercept = self._serve_gitlab if mock.kind == "gitlab" else self._serve_github
        storage.intercept = self._serve_storage

    def add(self, name, body):
        """Store a file, and return the link that the editor would insert."""
        key = uuid.uuid4()
        if self._mock.kind == "gitlab":
            self._bodies[f"{key.hex}/{name}"] = body
            return f"/uploads/{key.hex}/{quote(name)}"
        if name.endswith(".png"):
            self._bodies[str(key)] = body
            return f"{self._mock.url}/user-attachments/assets/{key}"
        self._bodies[f"{key.time_low}/{name}"] = body
        return f"{self._mock.url}/user-attachments/files/{key.time_low}/{quote(name)}"

    def _redirect(self, key):
        if unquote(key) not in self._bodies:
            return Response(404, b"Not Found")
        return Response(302, headers={"Location": f"{self._storage.url}/{key}?{SIGNATURE}"})

    def _serve_storage(self, request):
        if request.raw_query != SIGNATURE or "Authorization" in request.headers:
            return Response(403)
        return Response(200, self._bodies[unquote(request.path[1:])])

    def _serve_gitlab(self, request):
        start = f"{self._mock.api_path}/uploads/"
        has_token = request.headers.get("Authorization") == f"Bearer {self._mock.token}"
        if request.path.startswith(start) and has_token:
            return self._redirect(request.path.removeprefix(start))
        return None

    def _serve_github(self, request):
        if found := re.fullmatch(r"/user-attachments/\w+/(.+)", request.path):
            return self._redirect(found[1] if self.is_public else "")
        if found := re.fullmatch(r"/signed/1-(.+)\.png", request.path):
            return self._redirect(found[1] if request.raw_query == SIGNATURE else "")
        if request.headers.get("Accept") != "application/vnd.github.full+json":
            return None
        keys = re.findall(r"/user-attachments/assets/([\w-]+)", self._find_text(request.path))
        query = SIGNATURE.replace("&", "&amp;")
        images = [f'<img src="{self._mock.url}/signed/1-{key}.png?{query}">' for key in keys]
        return Response(200, {"body_html": "".join(images)})

    def _find_text(self, path):
        mock = self._mock
        parents = [*mock.pulls, *mock.issues.values()]
        texts = {f"/pulls/{pull.number}": pull.body for pull in mock.pulls}
        texts |= {f"/issues/{parent.number}": parent.body for parent in parents}
        for parent in parents:
            for note in parent.comments:
                folder = "/pulls/comments" if note.path else "/issues/comments"
                if note.verdict:
                    folder = f"/pulls/{parent.number}/reviews"
                texts[f"{folder}/{note.id}"] = note.text
        return texts[path.removeprefix(mock.api_path)]
