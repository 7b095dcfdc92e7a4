"""Find the files that people have uploaded for a description or comment, on each forge.

| Forge | An upload is | It is the repository's own, because |
| --- | --- | --- |
| GitHub | a link | GitHub has signed it in the rendered text, or it opens without the token |
| GitLab | a link | the project's API has it |
| Gitea | attached, and perhaps linked | the issue has it, or Gitea checks the repository |

A link only supplies an id and a name. The URL that gets the token is always built here.
"""

import html
import re
from abc import ABC, abstractmethod
from typing import Any, ClassVar, Final
from urllib.parse import quote, unquote, urlsplit

from corral.runner.forge.api.base import Forge, read_time
from corral.runner.forge.api.gitea import Gitea
from corral.runner.forge.facts import Comment, Issue, Pull, Upload

FOREIGN: Final = "not known to belong to this repository"
ATTACHMENTS_CHECKED_SINCE: Final = (1, 25, 5)  # Gitea's version
_UUID: Final = r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"
_NAME: Final = r"(?P<name>[^/]+)"
_WORD: Final = re.compile(r"""[^\s<>"'`()\[\]=?#|*\\]+""")
_LINK_MAX_CHARS: Final = 2000
_SIGNED_HOST: Final = "private-user-images.githubusercontent.com"
_SOURCE: Final = re.compile(r'\ssrc="([^"]+)"')
_RENDERED: Final = "application/vnd.github.full+json"


class UploadFinder(ABC):
    """The uploads of one issue or pull request. Its coroutines can raise `ForgeError`.

    A `comment` of None stands for the description.
    """

    denial_hint: ClassVar[str] = ""  # the likely cause if the forge refuses a download

    def __init__(self, forge: Forge, subject: Issue | Pull) -> None:
        self._forge = forge
        self._subject = subject
        self._url = forge.route["url"]
        self._repository = forge.route["repository"]

    def find_links(self, markdown: str) -> list[Upload]:
        """Return the uploads that a text links to. They need `locate` before a download."""
        words = dict.fromkeys(word.rstrip(".,;:!") for word in _WORD.findall(markdown))
        links = [word for word in words if "/" in word and len(word) <= _LINK_MAX_CHARS]
        return list(filter(None, map(self._parse_link, links)))

    async def list_attached(self, comment: Comment | None) -> list[Upload]:
        """Return the uploads that the page lists below a text, which need not link to them."""
        return []

    @abstractmethod
    async def locate(self, upload: Upload, comment: Comment | None) -> Upload:
        """Return an upload of this text with its `url`, or else with a `refusal`."""

    @abstractmethod
    def _parse_link(self, link: str) -> Upload | None:
        """Return the upload that a link leads to, or None if it leads to something else."""

    def _find_path(self, link: str) -> str:
        """Return a link without the forge's address. One to another server stays as it is."""
        for root in (self._url, urlsplit(self._url).path):
            if link.lower().startswith(f"{root.lower()}/"):
                return link[len(root) :]
        return link

    def _refuse_foreign(self, upload: Upload, repository: str | None) -> Upload:
        """Return the upload with a refusal, if its link names another repository."""
        if repository and repository.lower() != self._repository.lower():
            return upload._replace(refusal=FOREIGN)
        return upload


def create_finder(forge: Forge, subject: Issue | Pull) -> UploadFinder:
    if isinstance(forge, Gitea):
        return _GiteaFinder(forge, subject)
    if forge.route["kind"] == "gitlab":
        return _GitLabFinder(forge, subject)
    return _GitHubFinder(forge, subject)


class _GitHubFinder(UploadFinder):
    """A link names no repository, so the token, which may open others, is never sent with it."""

    denial_hint = "of a private repository's uploads, GitHub gives out only images and videos"
    _PLACE = r"/(?:user-attachments|(?P<repository>[\w.-]+/[\w.-]+))"
    _PATHS = (
        re.compile(rf"{_PLACE}/assets/(?:\d+/)?(?P<key>{_UUID})"),
        re.compile(rf"{_PLACE}/files/(?P<key>\d+/{_NAME})"),
        re.compile(rf"/storage/user/\d+/files/(?P<key>{_UUID})"),  # Enterprise Server
    )
    _IMAGE = re.compile(
        rf"https://(?:private-)?user-images\.githubusercontent\.com/\d+/\d+-(?P<key>{_UUID})\.\w+"
    )

    def __init__(self, forge: Forge, subject: Issue | Pull) -> None:
        super().__init__(forge, subject)
        self._rendered: dict[str, str] = {}

    def _parse_link(self, link: str) -> Upload | None:
        if image := self._IMAGE.fullmatch(link):
            return Upload(image["key"], link=link, url=link)
        media = self._url.replace("://", "://media.")  # Enterprise Server's subdomain isolation
        if found := re.fullmatch(rf"{re.escape(media)}/user/\d+/files/({_UUID})", link):
            return Upload(found[1], link=link, url=link)
        path = self._find_path(link)
        for pattern in self._PATHS:
            if found := pattern.fullmatch(path):
                name = unquote(found.groupdict().get("name", ""))
                url = self._url + quote(path, safe="/%+")
                upload = Upload(found["key"], name, link, url)
                return self._refuse_foreign(upload, found.groupdict().get("repository"))
        return None

    async def locate(self, upload: Upload, comment: Comment | None) -> Upload:
        """Prefer the signed link in the rendered text, which is valid for five minutes."""
        if upload.name:  # no image or video
            return upload
        path = self._locate_text(comment)
        if path not in self._rendered:
            item = await self._forge.client.read_as(path, _RENDERED)
            self._rendered[path] = item.get("body_html") or ""
        for source in map(html.unescape, _SOURCE.findall(self._rendered[path])):
            if self._is_signed_link(source, upload.key):
                return upload._replace(url=source)
        return upload

    def _locate_text(self, comment: Comment | None) -> str:
        number = self._subject.number
        if comment is None:
            return f"/pulls/{number}" if isinstance(self._subject, Pull) else f"/issues/{number}"
        kind, _, comment_id = comment.id.partition("-")
        folders = {"inline": "/pulls/comments", "review": f"/pulls/{number}/reviews"}
        return f"{folders.get(kind, '/issues/comments')}/{comment_id}"

    def _is_signed_link(self, source: str, key: str) -> bool:
        """Whether an image's source is GitHub's own link to this upload, and not the author's."""
        if key not in source:
            return False
        link = urlsplit(source)
        forge = urlsplit(self._url)
        is_forge = link.scheme == forge.scheme and f".{link.netloc}".endswith(f".{forge.netloc}")
        is_storage = link.scheme == "https" and link.netloc == _SIGNED_HOST
        return (is_forge or is_storage) and key in link.path.rpartition("/")[2]


class _GitLabFinder(UploadFinder):
    """A link is `/uploads/SECRET/NAME`, perhaps after a project's path or id."""

    denial_hint = "GitLab gives out uploads since version 17.4"
    _PATH = re.compile(
        rf"(?:/-/project/\d+|/(?P<repository>.+?))?/uploads/(?P<key>[0-9a-f]{{10,32}})/{_NAME}"
    )

    def _parse_link(self, link: str) -> Upload | None:
        found = self._PATH.fullmatch(self._find_path(link))
        if found is None:
            return None
        name = unquote(found["name"])
        if "/" in name or not name.strip("."):
            return None
        return self._refuse_foreign(Upload(found["key"], name, link), found["repository"])

    async def locate(self, upload: Upload, comment: Comment | None) -> Upload:
        if project := re.match(r"/-/project/(\d+)/", self._find_path(upload.link)):
            repository = await self._forge.read_repository()
            if project[1] != str(repository["id"]):
                return upload._replace(refusal=FOREIGN)
        url = f"{self._forge.locate_api()}/uploads/{upload.key}/{quote(upload.name, safe='')}"
        return upload._replace(url=url, needs_token=True)


class _GiteaFinder(UploadFinder):
    """`/attachments/UUID` serves the files of every repository that the token can read."""

    _PATH = re.compile(rf"(?:/(?P<repository>[\w.-]+/[\w.-]+)/|/|\./)?attachments/(?P<key>{_UUID})")

    def __init__(self, forge: Gitea, subject: Issue | Pull) -> None:
        super().__init__(forge, subject)
        self._gitea = forge
        self._attached: dict[str, list[Upload]] = {}  # by the comment's id, "" for the description
        self._review_comments: dict[str, int] | None = None

    def _parse_link(self, link: str) -> Upload | None:
        found = self._PATH.fullmatch(self._find_path(link))
        if found is None:
            return None
        return self._refuse_foreign(Upload(found["key"], link=link), found["repository"])

    async def list_attached(self, comment: Comment | None) -> list[Upload]:
        await self._read_plain_texts()
        if comment is None:
            return self._attached[""]
        if comment.id not in self._attached and (number := await self._find_number(comment)):
            items = await self._forge.client.find(f"/issues/comments/{number}/assets")
            self._attached[comment.id] = self._parse_assets(items)
        return self._attached.get(comment.id, [])

    async def locate(self, upload: Upload, comment: Comment | None) -> Upload:
        await self._read_plain_texts()
        for attached in self._attached.values():
            for known in attached:
                if known.key == upload.key:
                    return known._replace(link=upload.link)
        if await self._gitea.read_release() < ATTACHMENTS_CHECKED_SINCE:
            return upload._replace(refusal=FOREIGN)
        url = f"{self._url}/{quote(self._repository)}/attachments/{upload.key}"
        return upload._replace(url=url, needs_token=True)

    async def _read_plain_texts(self) -> None:
        """Read the attachments of the description and of all plain comments, once."""
        if self._attached:
            return
        path = f"/issues/{self._subject.number}"
        attached = {"": self._parse_assets(await self._forge.client.find(f"{path}/assets"))}
        for item in await self._forge.client.read_if_allowed(f"{path}/comments") or ():
            attached[f"comment-{item['id']}"] = self._parse_assets(item.get("assets"))
        self._attached = attached

    async def _find_number(self, comment: Comment) -> int | None:
        """Return the number under which a review or a comment on the code has its attachments."""
        if not comment.verdict:
            return int(comment.id.partition("-")[2])
        if self._review_comments is None:
            events = await self._gitea.list_review_events(self._subject.number)
            self._review_comments = {f"review-{one['review_id']}": one["id"] for one in events}
        return self._review_comments.get(comment.id)

    def _parse_assets(self, items: Any) -> list[Upload]:
        uploads = []
        for item in items or ():
            url = f"{self._url}/attachments/{quote(item['uuid'], safe='')}"
            time = read_time(item, "created_at")
            uploads.append(Upload(item["uuid"], item["name"], url=url, needs_token=True, time=time))
        return uploads
