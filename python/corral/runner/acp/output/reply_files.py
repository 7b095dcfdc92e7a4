"""The files that go with one reply, and the notes about those that cannot."""

from corral.core.wire import attachments
from corral.core.wire.attachments import Attachment, AttachmentError
from corral.runner.acp.tools.command_folders import CommandFolders
from corral.runner.projects.attachments.workspace import Workspace
from corral.runner.protocol.plan import OutputRules
from corral.runner.replies.choices import escape
from corral.runner.replies.redaction import WITHHELD, Secrets

LINKS_MAX = 256
NOTES_MAX = 8  # about files that were not sent


def _estimate_outbox_bytes(file: Attachment) -> int:
    """The body is in base64, and JSON's escapes take up to six bytes a character in the labels."""
    return len(file.body) * 4 // 3 + 6 * len(file.name + file.media_type) + 64


class ReplyFiles:
    """A transcript's attachments, within their limits and without secrets."""

    def __init__(self, rules: OutputRules, secrets: Secrets, workspace: Workspace | None) -> None:
        self.files: list[Attachment] = []
        self.notes: list[str] = []
        self.folders = CommandFolders()
        self.file_links: set[str] = set()  # those that get a note if they lead nowhere
        self.pending_links: list[str] = []  # read at the end: the agent may still be writing
        self._posted_links: list[str] = []  # likewise; their text is no longer in the reply
        self._links: dict[str, bool] = {}  # whether each local path was attached
        self._rules = rules
        self._secrets = secrets
        self._workspace = workspace

    @property
    def has_any(self) -> bool:
        """Whether the agent has given a file, also one that cannot be sent."""
        return bool(self.files or self.pending_links or self.notes)

    @property
    def file_max_bytes(self) -> int:
        """The size of a single file, with a short name, that fits the reply."""
        base64_bytes = max(self._room_bytes - 256, 0)  # the rest is for its labels
        return base64_bytes * 3 // 4

    @property
    def _room_bytes(self) -> int:
        beside_text = attachments.WITH_TEXT_MAX_BYTES - self._rules.reply_max_bytes
        return min(self._rules.attachments_max_bytes, beside_text)

    def defer_link(self, path: str) -> None:
        if len(self.pending_links) < LINKS_MAX:
            self.pending_links.append(path)

    def attach_deferred(self) -> None:
        for path in (*self.pending_links, *self._posted_links):
            self.attach_link(path)

    def keep_link(self, path: str) -> bool:
        """Remember a posted link for the reply. False tells `replace_links` to leave its text."""
        if len(self._posted_links) < LINKS_MAX:
            self._posted_links.append(path)
        return False

    def add_file(self, name: str, media_type: object, **body: object) -> None:
        name = self._secrets.redact_json(name).rpartition("/")[2][-attachments.LABEL_MAX_CHARS :]
        try:
            (file,) = attachments.from_json([{"name": name, "media_type": media_type, **body}])
        except AttachmentError as error:
            self._note_unsent(name, str(error))
        else:
            self.attach(file)

    def attach_link(self, path: str) -> bool:
        """Attach a local file, or note why it is not sent."""
        if path not in self._links and len(self._links) < LINKS_MAX and self._workspace:
            self._links[path] = False
            try:
                found = self._workspace.locate(path, self.folders.paths)
                if file := self._workspace.read(found or path, self._rules.attachments_max_bytes):
                    self._links[path] = self.attach(file)
                elif path in self.pending_links or (path in self.file_links and not found):
                    self._note_unsent(path, "there is no such file")
            except AttachmentError as error:
                self._note_unsent(path, str(error))
        return self._links.get(path, False)

    def attach(self, file: Attachment, *, first: bool = False) -> bool:
        """Add a file if it fits. `first` puts it in front, and leaves the note to the caller."""
        if self._secrets.is_in_file(file):
            self._note_unsent(file.name, WITHHELD)
            return False
        file = self._secrets.redact_attachment(file)
        if file in self.files:
            return True
        size = sum(_estimate_outbox_bytes(item) for item in (*self.files, file))
        fits = size <= self._room_bytes and len(self.files) < attachments.COUNT_MAX
        if fits:
            self.files.insert(0 if first else len(self.files), file)
        elif not first:
            self._note_unsent(file.name, "the reply's files would be too large or too many")
        return fits

    def _note_unsent(self, name: str, reason: str) -> None:
        if len(self.notes) < NOTES_MAX:
            label = escape(self._secrets.redact_json(name).rpartition("/")[2]) or "A file"
            self.notes.append(f"{label} was not sent: {reason}.")
