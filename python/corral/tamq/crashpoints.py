"""TAMQ's crash points: after each commit and around each external effect."""

from corral.core.crashpoints import register

ADMITTED = register("tamq.send.committed", "a message is admitted; no response is sent")
LEASED = register("tamq.lease.committed", "an attempt is leased, nothing was written")
INJECTED = register("tamq.inject.done", "the terminal was written to, that is not recorded")
RECORDED = register("tamq.result.committed", "the result of an attempt is recorded")
EXPIRED = register("tamq.expiry.committed", "a lease or a deadline expired, nothing followed")
ACKED = register("tamq.ack.committed", "an acknowledgement is recorded; no response is sent")
RETRIED = register("tamq.retry.committed", "a retry is recorded; no response is sent")
REBOUND = register("tamq.rebind.committed", "a message is rebound; no response is sent")
REGISTERED = register("tamq.register.committed", "an endpoint is registered; no response is sent")
GONE = register("tamq.gone.committed", "an endpoint is gone, its leases have ended")
