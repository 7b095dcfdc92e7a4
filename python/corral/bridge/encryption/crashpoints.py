"""Crash points of encryption: after each commit and each effect on the homeserver."""

from corral.core.crashpoints import register

DEVICE = register("encryption.device.committed", "a new device is stored, but not published")
PUBLISHED = register("encryption.device.published", "the device is published; not recorded")
GENERATED = register("encryption.one_time_keys.committed", "new keys are stored, but not uploaded")
UPLOADED = register("encryption.one_time_keys.uploaded", "the keys are uploaded; not recorded")
SYNCED = register("encryption.sync.received", "to-device messages arrived, but are not stored")
KEYS = register("encryption.sync.committed", "room keys and the sync position are stored")
QUEUING = register("encryption.event.received", "the transaction is admitted, but not its events")
QUEUED = register("encryption.event.committed", "encrypted events are stored; no response is sent")
DECRYPTED = register("encryption.event.decrypted", "the message index is stored; not admitted")
ADMITTED = register("encryption.event.admitted", "the event is admitted, but is still queued")
RATCHET = register("encryption.olm.committed", "Olm ratchets are stored; nothing is sent")
SHARED = register("encryption.olm.sent", "the room key is shared; the event is not sent")
