"""The crash points of a webhook's delivery. Its job then passes those of any other job."""

from corral.core.crashpoints import register

VERIFIED = register("webhook.verified", "a delivery is authentic; nothing is stored")
WRITTEN = register("webhook.written", "a delivery and its job are written, but not committed")
COMMITTED = register("webhook.committed", "a delivery is committed; no response is sent")
