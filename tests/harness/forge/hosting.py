"""Further repositories and Git LFS for a forge's mock, which has one repository by itself."""

import base64
import contextlib
import hashlib
import json

from tests.harness.forge.mocks import GitHubMock, Response

SIGNATURE = "signed-by-the-forge"


@contextlib.contextmanager
def host_repository(mock, repository, token=None):
    """Serve another repository at the mock's address. Without a token, it is public.

    A public one refuses every login, as an organisation may do with a fork's token.
    """
    kind = type("Other", (GitHubMock,), {"repository": repository, "token": token or "public"})
    earlier = mock.intercept

    def intercept(request):
        if not request.path.startswith((f"/{repository}/", f"/{repository}.git/")):
            return earlier(request)
        if token is None:
            if "Authorization" in request.headers:
                return Response(403)
            login = base64.b64encode(b"x-access-token:public").decode()
            headers = {**request.headers, "Authorization": f"Basic {login}"}
            request = request._replace(headers=headers)
        return other.respond(request)

    with kind(mock.folder) as other:
        other.clone_url = f"{mock.url}/{repository}.git"
        mock.intercept = intercept
        yield other


class LargeFiles:
    """The mock's Git LFS. A link repeats the token, as Gitea's does, and redirects to `storage`.

    `storage` is a second mock, of which only the address and the list of requests are used.
    """

    def __init__(self, mock, storage):
        self.link_root = f"{mock.url}/objects"
        self.storage_root = f"{storage.url}/signed"
        self._mock = mock
        self._contents = {}
        self._earlier = mock.intercept
        mock.intercept = self._serve
        storage.intercept = self._serve_storage

    def add(self, text):
        """Store a file, and return its id."""
        oid = hashlib.sha256(text.encode()).hexdigest()
        self._contents[oid] = text.encode()
        return oid

    def format_pointer(self, text):
        oid = self.add(text)
        return f"version https://git-lfs.github.com/spec/v1\noid sha256:{oid}\nsize {len(text)}\n"

    def _serve(self, request):
        is_batch = request.path.endswith("/info/lfs/objects/batch")
        if not (is_batch or request.path.startswith("/objects/")):
            return self._earlier(request)
        login = request.headers.get("Authorization", "")
        if not base64.b64decode(login.removeprefix("Basic ")).endswith(self._mock.token.encode()):
            return Response(401)
        if is_batch:
            wanted = json.loads(request.body)["objects"]
            return Response(200, {"objects": [self._describe(one, login) for one in wanted]})
        oid = request.path.rpartition("/")[2]
        return Response(302, headers={"Location": f"{self.storage_root}/{oid}?by={SIGNATURE}"})

    def _describe(self, wanted, login):
        if wanted["oid"] not in self._contents:
            return wanted | {"error": {"code": 404, "message": f"not found for {login}"}}
        href = f"{self.link_root}/{wanted['oid']}?by={SIGNATURE}"
        download = {"href": href, "header": {"Authorization": login, "X-Signed": "yes"}}
        return wanted | {"actions": {"download": download}}

    def _serve_storage(self, request):
        if request.query.get("by") != SIGNATURE:
            return Response(403)
        return Response(200, self._contents[request.path.rpartition("/")[2]])
