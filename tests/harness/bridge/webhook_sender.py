"""Sign and send webhook deliveries as each kind of sender does."""

import base64
import hmac
from datetime import UTC, datetime

from standardwebhooks import Webhook

SECRET = "whsec_" + base64.b64encode(b"the secret of the tests").decode()


def encode_basic(user, password):
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


def sign(auth, body, delivery_id="", *, event="push", secret=SECRET, at=None):
    """Return the headers of a delivery."""
    digest = hmac.digest(secret.encode(), body, "sha256").hex()
    if auth == "standard":
        at = at or datetime.now(UTC)
        return {
            "webhook-id": delivery_id,
            "webhook-timestamp": str(int(at.timestamp())),
            "webhook-signature": Webhook(secret).sign(delivery_id, at, body.decode()),
        }
    if auth == "bearer":
        key = {"Idempotency-Key": delivery_id} if delivery_id else {}
        return {"Authorization": f"Bearer {secret}", **key}
    if auth == "basic":
        key = {"Idempotency-Key": delivery_id} if delivery_id else {}
        return {"Authorization": encode_basic("sender", secret), **key}
    forge = "X-GitHub" if auth == "github" else "X-Gitea"
    headers = {f"{forge}-Delivery": delivery_id, f"{forge}-Event": event}
    if auth == "github":
        return headers | {"X-Hub-Signature-256": f"sha256={digest}"}
    return headers | {"X-Gitea-Signature": digest}


def write_secret(folder):
    (folder / "hook-secret").write_text(f"{SECRET}\n")
    return str(folder / "hook-secret")
