"""Format the description and comments for `cowboy pr show` and `cowboy issue show`. No I/O."""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from corral.core.errors import UsageError
from corral.core.text import storable
from corral.runner.forge.facts import Comment, Issue, Pull, Renderer
from corral.runner.forge.reading.quoting import (
    Page,
    Passage,
    divide_pages,
    quote_label,
    quote_lines,
)
from corral.runner.forge.reading.screening import Selection
from corral.runner.forge.reading.visible_text import remove_hidden
from corral.runner.forge.routes import ForgeRoute

TEXT_MAX_CHARS: Final = 1_000_000  # GitLab's limit for a note
SHORT_DESCRIPTION_CHARS: Final = 2000  # a longer one follows a pull request's reviews
_RIGHTS: Final = {
    True: "who may write the repository",
    False: "who may not write the repository",
    None: "who is not known to have write access",
}


class ShownText(NamedTuple):
    """A description or comment that the conversation may read."""

    comment: Comment | None  # None for the description
    source: str  # its Markdown
    visible: str  # the same, without what the web page hides


class Discussion:
    """The description and comments of an issue or pull request, quoted and divided into pages.

    `selection` has what the conversation may read, and `writers` says whether each author may write
    the repository. A long discussion takes seconds to build, so do that in a thread.
    """

    def __init__(
        self,
        route: ForgeRoute,
        subject: Issue | Pull,
        selection: Selection,
        writers: Mapping[str, bool | None],
        renderer: Renderer,
    ) -> None:
        self._renderer = renderer
        self._texts: dict[str, ShownText] = {}  # by their passages' keys
        self._route = route
        self._subject = subject
        self._writers = writers
        self._selection = selection
        self._comments = sorted(selection.comments, key=lambda comment: comment.time)
        self._passages = self._list_passages()
        self.pages: list[Page] = divide_pages(self._passages)

    def list_texts(self, number: int) -> list[ShownText]:
        """Return the texts that start on a page, counted from 1."""
        keys = [self._passages[index].key for index in self.pages[number - 1].starts]
        return [self._texts[key] for key in keys if key in self._texts]

    def format_page(self, number: int, *, is_complete: bool = True) -> str:
        """Return the text of one page, counted from 1, with the command that prints the next.

        `is_complete` says that all comments could be read. Raises `UsageError` if there is no such
        page.
        """
        count = len(self.pages)
        if number > count:
            raise UsageError(f"there is no page {number}; the last one is {count}")
        heading = "Comments" if is_complete else "Comments that could be read"
        lines = [f"{heading}: {len(self._comments) or 'none'}."]
        if hidden_count := self._selection.hidden_count:
            lines.append(f"Left out, as {self._selection.reason}: {hidden_count} more.")
        lines += self.pages[number - 1].lines
        if number < count:
            group = "pr" if isinstance(self._subject, Pull) else "issue"
            command = f"cowboy {group} show {self._subject.number} --page {number + 1}"
            lines.append(f"Page {number} of {count}. `{command}` prints the next.")
        elif count > 1:
            lines.append(f"Page {number} of {count}.")
        return "\n".join(lines)

    def _list_passages(self) -> list[Passage]:
        """Return the description and comments in the order in which they are printed.

        A pull request's reviews come before a long description, so that they start on the first
        page.
        """
        description = self._quote_description()
        if isinstance(self._subject, Issue):
            return [description, *map(self._quote_comment, self._comments)]
        reviews, others = _order_comments(self._comments)
        first = list(map(self._quote_comment, reviews))
        if sum(map(len, description.lines)) <= SHORT_DESCRIPTION_CHARS:
            first.insert(0, description)
        else:
            first.append(description)
        return [*first, *map(self._quote_comment, others)]

    def _quote_description(self) -> Passage:
        """Return the title and description, or a remark if this conversation may not read them."""
        if reason := self._selection.description_reason:
            return Passage(f"The title and description are left out: {reason}.")
        subject = self._subject
        rights = _RIGHTS[self._writers.get(subject.author)]
        return Passage(
            heading=f"The title and description, by somebody {rights}:",
            label=quote_label(self._route, f"@{subject.author}: {subject.title}"),
            lines=self._quote_text(subject.body, None),
        )

    def _quote_comment(self, comment: Comment) -> Passage:
        """Return a comment under a heading that says its kind and its author's rights."""
        kind = f"A review ({comment.verdict})" if comment.verdict else "A comment"
        author = "a bot" if comment.is_bot else "somebody"
        heading = f"{kind} by {author} {_RIGHTS[self._writers.get(comment.author)]}"
        if comment.has_corrals_mark:
            heading = f"{kind} that is marked as Corral's, and may quote an agent"
        if comment.is_resolved:
            heading += "; resolved"
        if comment.is_outdated:
            heading += "; outdated"
        return Passage(
            heading=f"{heading}:",
            label=quote_label(self._route, f"@{comment.author} {comment.time} {comment.place}"),
            lines=self._quote_text(comment.text, comment),
            key=comment.id,
        )

    def _quote_text(self, markdown: str, comment: Comment | None) -> list[str]:
        """Return the text as quoted lines, without the parts that the web page hides."""
        visible = remove_hidden(storable(markdown[:TEXT_MAX_CHARS]), self._renderer)
        self._texts[comment.id if comment else ""] = ShownText(comment, markdown, visible)
        lines = quote_lines(self._route, visible)
        if len(markdown) > TEXT_MAX_CHARS:
            lines.append(f"What follows its first {TEXT_MAX_CHARS} characters is left out.")
        return lines


def _order_comments(comments: Sequence[Comment]) -> tuple[list[Comment], list[Comment]]:
    """Split comments into the reviews and open threads on code, and the rest.

    Each thread stays together, and within each kind the newest thread comes first.
    """
    threads: dict[str, list[Comment]] = {}
    for comment in comments:
        threads.setdefault(comment.thread or comment.id, []).append(comment)
    reviews: list[Comment] = []
    inline: list[Comment] = []
    plain: list[Comment] = []
    resolved: list[Comment] = []
    for thread in sorted(threads.values(), key=lambda thread: thread[-1].time, reverse=True):
        first = thread[0]
        if first.is_resolved:
            resolved += thread
        elif first.verdict:
            reviews += thread
        elif first.place:
            inline += thread
        else:
            plain += thread
    return reviews + inline, plain + resolved
