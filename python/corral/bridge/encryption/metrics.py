"""The metrics of encrypted rooms."""

from corral.core.metrics import Metrics


class EncryptionMetrics:
    """No label names a room, user or device."""

    def __init__(self, metrics: Metrics) -> None:
        self.waiting = metrics.gauge("encrypted_events_waiting", "Events queued for decryption")
        self.outcomes = metrics.counter(
            "encrypted_events", "Events of encrypted rooms, by outcome", ["outcome"]
        )
        self.sessions = metrics.counter(
            "megolm_sessions", "Outbound sessions, by cause", ["reason"]
        )
        self.devices_down = metrics.gauge(
            "encryption_devices_down", "Owned devices that cannot receive keys"
        )
