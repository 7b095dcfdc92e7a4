"""The gateway's crash points: between each commit and its acknowledgement."""

from corral.core.crashpoints import register

SENT = register("gateway.send.committed", "message stored; no response sent")
CANCELED = register("gateway.cancel.committed", "task canceled; no response sent")
ADDED = register("gateway.publish.added", "inbox entry added but not recorded")
PUBLISHED = register("gateway.publish.committed", "delivery recorded as published")
READ = register("gateway.answer.read", "outbox entry read but not applied")
SETTLED = register("gateway.settle.committed", "outbox entry applied but not acknowledged")
LATE = register("gateway.late.committed", "late output is a task, but not acknowledged")
SWEPT = register("gateway.sweep.committed", "tasks timed out; client and agent not notified")
REQUEUED = register("gateway.requeue.committed", "lost entries are queued, but not published")
