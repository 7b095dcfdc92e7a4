"""Perform the effects that record a conversation's work, so that a kill needs no recovery."""

from dataclasses import dataclass, field

from corral.runner.acp.connection import Connection
from corral.runner.acp.machine import effects
from corral.runner.acp.session import unfinished_tasks
from corral.runner.acp.work.descriptions import ENDINGS_NOTE, describe_endings
from corral.runner.acp.work.record import WorkRecord
from corral.runner.acp.work.shutdowns import CommandHistory
from corral.runner.acp.work.work_log import FAILED, FINISHED, Call, WorkLog
from corral.runner.acp.workplace import Workplace
from corral.runner.vendors.work_signs import Result


@dataclass(frozen=True, slots=True)
class Recorder:
    """The records of one conversation's work."""

    connection: Connection
    workplace: Workplace
    log: WorkLog
    record: WorkRecord
    history: CommandHistory = field(default_factory=CommandHistory)

    def perform(self, effect: effects.RecordEffect) -> None:
        match effect:
            case effects.MarkOtherWork(has_any):
                self.log.set_other_work(has_any=has_any)
            case effects.StoreWork(items):
                self.record.store(items)
            case effects.StoreUnfinished(task):
                unfinished_tasks.store_task(self.workplace.channel, task)
            case effects.StoreOwnCall(facts, has_failed):
                call = Call(facts, FAILED if has_failed else FINISHED)
                call.is_outlived = "background" in facts
                if call.heading:
                    line = f"{call.heading}: {call.describe()}."
                    unfinished_tasks.store_call(self.workplace.channel, line)
            case effects.StoreOwnReply():
                unfinished_tasks.store_reply(self.workplace.channel)
            case effects.NoteEndings(ended):
                self.workplace.keep_note(ENDINGS_NOTE.format(ended=describe_endings(ended)))
            case effects.NoteCommand(command):
                self.history.add(command)
            case effects.MarkWorking(is_working):
                self.workplace.provenance.set_working(working=is_working)
            case _:
                self._change_list(effect)

    def _change_list(self, effect: effects.RecordEffect) -> None:
        log = self.log
        match effect:
            case effects.UpdateCallList(update, is_listed=True):
                log.update(update, lacks_input=self.connection.vendor.lacks_input(update))
            case effects.UpdateCallList(update):
                log.observe(update, lacks_input=self.connection.vendor.lacks_input(update))
            case effects.StoreCallList():
                log.store()
            case effects.EndCallList(is_finished):
                log.end_prompt(finished=is_finished)
            case effects.EraseCallList():
                log.clear(erase=True)
            case effects.MarkOutlived(Call() as call):
                call.is_outlived = True
            case effects.SettleCall(Call() as call, Result.STOPPED):
                log.settle_stopped(call)
            case effects.SettleCall(Call() as call, result):
                log.settle(call, has_failed=result is Result.FAILED)
