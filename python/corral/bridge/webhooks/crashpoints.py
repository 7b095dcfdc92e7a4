"""The crash points of a webhook's delivery. Its job then passes those of any other job."""

from corral.core.crashpoints import register

VERIFIED = register("webhook.delivery.verified", "a delivery is authentic; nothing is stored")
WRITTEN = register("webhook.delivery.written", "a delivery is written, but not committed")
COMMITTED = register("webhook.delivery.committed", "a delivery is committed; no response is sent")
