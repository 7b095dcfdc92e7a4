"""Read and write the plain comments of one issue or pull request, for Corral's own."""

from typing import Any, Final

from corral.runner.forge.api.base import Forge, read_time
from corral.runner.forge.api.github_formats import parse_login
from corral.runner.forge.facts import Comment

RIGHTS: Final = {  # that a token needs to comment, as an error's hint words them
    "github": "write access to Issues and Pull requests",
    "gitlab": "the scope api",
    "gitea": "the scope write:issue",
}


class CommentList:
    """The comments of an issue or pull request, hidden ones included. Calls raise `ForgeError`.

    A comment's `id` is the forge's own number.
    """

    def __init__(self, forge: Forge, number: int, *, is_pull: bool = False) -> None:
        self.forge = forge
        self._client = forge.client
        self._is_gitlab = forge.route["kind"] == "gitlab"
        self._list_path = f"/issues/{number}/comments"
        self._item_path = "/issues/comments"
        if self._is_gitlab:
            parent = forge.pulls_path if is_pull else "/issues"
            self._list_path = f"{parent}/{number}/notes"
            self._item_path = self._list_path

    async def list_all(self) -> list[Comment]:
        """Return the comments, oldest first."""
        items = await self._client.read_pages(self._list_path)
        return [self._parse(item) for item in sorted(items, key=lambda item: item["id"])]

    async def read(self, comment_id: str) -> Comment:
        return self._parse(await self._client.call("GET", f"{self._item_path}/{comment_id}"))

    async def create(self, text: str) -> Comment:
        return self._parse(await self._client.call("POST", self._list_path, {"body": text}))

    async def edit(self, comment_id: str, text: str) -> None:
        method = "PUT" if self._is_gitlab else "PATCH"
        await self._client.call(method, f"{self._item_path}/{comment_id}", {"body": text})

    def _parse(self, item: Any) -> Comment:
        author = item["author"]["username"] if self._is_gitlab else parse_login(item["user"])
        return Comment(
            id=str(int(item["id"])),
            time=read_time(item, "created_at"),
            author=author,
            text=item.get("body") or "",
            updated=read_time(item, "updated_at"),
        )
