"""Post a task's unpushed work in its chat, once for each drop, and say whether that has worked."""

from dataclasses import dataclass
from functools import partial

from corral.bridge import crashpoints, ids, ports
from corral.bridge.chat import drop_texts
from corral.bridge.issues.drops.work import Work, read_bytes
from corral.bridge.matrix import messages, portals, resend
from corral.bridge.matrix.client import MatrixRooms
from corral.bridge.matrix.directory import Room, RoomDirectory
from corral.bridge.matrix.render_budget import run_renderer
from corral.core.crashpoints import crashpoint


class HomeserverError(Exception):
    """The homeserver has not accepted a request."""

    def __init__(self, problem: ports.Problem) -> None:
        super().__init__(type(problem).__name__)
        self.problem = problem


@dataclass(frozen=True, kw_only=True)
class WorkPost:
    """One conversation's work on its way to the task's chat. `age_s` is that of the drop."""

    client: MatrixRooms
    directory: RoomDirectory
    can_encrypt: bool
    work: Work
    notice_id: str
    reader: str
    age_s: float

    async def send(self) -> str | None:
        """Return None if nothing would be lost now, or else the question of `drop_texts`.

        Raises `HomeserverError` for a problem that may pass.
        """
        task = self.work.task
        if not (self.work.text or self.work.files):
            return self._find_loss()
        try:
            room = await self._find_room()
            reader = await self.client.check_reader(
                task.ghost, task.room_id, self.reader, self.age_s
            )
            if not isinstance(reader, ports.Reader):
                raise HomeserverError(reader)
            await self._send_all(room)
        except HomeserverError as error:
            if isinstance(error.problem, ports.Forbidden | ports.TooLarge):
                return drop_texts.REFUSED
            raise
        if reader in (ports.Reader.NO_DEVICE, ports.Reader.NO_ENCRYPTION):
            return drop_texts.UNREADABLE
        return self._find_loss()

    def _find_loss(self) -> str | None:
        if not self.work.has_arrived:
            return drop_texts.REFUSED
        return None if self.work.report.is_whole else drop_texts.WOULD_LOSE

    async def _find_room(self) -> Room:
        room = await self.directory.get(self.work.task.room_id, 0.0)
        if not isinstance(room, Room):
            raise HomeserverError(room)
        if room.encrypted and not self.can_encrypt:
            raise HomeserverError(ports.Forbidden("room_encrypted"))
        return room

    async def _send_all(self, room: Room) -> None:
        work = self.work
        task = work.task
        contents = messages.RoomContents()
        place = ports.Place(task.room_id, "", task.thread_root, header=f"Issue {task.number}:")
        text_id = self._derive_id("text")
        render = partial(contents.answer, place, work.text, failed=False, our_id=text_id)
        for number, part in enumerate(await run_renderer(work.text, render)):
            txn_id = messages.part_id(text_id, number) if number else text_id
            if not await self._is_sent(txn_id):
                await self._send_event(room, txn_id, part)
        for number, file in enumerate(work.files):
            txn_id = self._derive_id(f"file {number}")
            if not await self._is_sent(txn_id):
                uploaded = await self._upload(file)
                content = contents.artifact(place, file, uploaded.uri, our_id=txn_id)
                await self._send_event(room, txn_id, messages.add_file_key(content, uploaded))

    def _derive_id(self, part: str) -> str:
        subject = f"{self.notice_id} {self.work.key} {part}"
        return ids.room_notice("dropped_work", subject, self.work.task.ghost)

    async def _is_sent(self, txn_id: str) -> bool:
        task = self.work.task
        found = await resend.find_sent(self.client, task.ghost, task.room_id, txn_id, self.age_s)
        if not isinstance(found, ports.Sent | None):
            raise HomeserverError(found)
        return found is not None

    async def _upload(self, file: ports.Artifact) -> ports.Uploaded:
        task = self.work.task
        uploaded = await self.client.upload(
            task.ghost, read_bytes(file), file.media_type, file.name, task.room_id
        )
        if not isinstance(uploaded, ports.Uploaded):
            raise HomeserverError(uploaded)
        crashpoint(crashpoints.DROP_UPLOADED)
        return uploaded

    async def _send_event(self, room: Room, txn_id: str, content: ports.Content) -> None:
        task = self.work.task
        if room.bridged:
            content = portals.adapt_content(content, task.thread_root)
        post = resend.Post(task.ghost, task.room_id, txn_id, {**content, messages.PARTIAL: True})
        sent = await resend.send_once(self.client, post, age_s=None)
        if not isinstance(sent, ports.Sent):
            raise HomeserverError(sent)
        crashpoint(crashpoints.DROP_POSTED)
