"""The scripted model as a vendor's whole server. It lists every request in DIRECTORY/calls.jsonl.

Gemini's router hears that each task is hard, and Claude's organisation forbids `touch`.
"""

import io
import json
import re
import sys

from corral.core.shapes import parse_object
from tests.harness.agents import scripted_model

HARD_TASK = json.dumps({"complexity_reasoning": "Scripted", "complexity_score": 100})
MANAGED = {"uuid": "1", "checksum": "1", "settings": {"permissions": {"deny": ["Bash(touch:*)"]}}}


class Handler(scripted_model.Handler):
    def do_GET(self):  # noqa: N802
        self.record({})
        if self.path == "/api/claude_code/settings":
            self.send_json(MANAGED)
        else:
            super().do_GET()

    def do_POST(self):  # noqa: N802
        data = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        body = parse_object(data.decode(errors="replace"))
        if not self.record(body)["model"]:
            self.send_json({}, 404)
        elif ":generateContent" in self.path:
            self.send_json(scripted_model.gemini_event({"text": HARD_TASK}, finishReason="STOP"))
        else:
            self.rfile.close()
            self.rfile = io.BytesIO(data)
            super().do_POST()

    def record(self, body):
        in_path = re.search("/models/(.+):", self.path)
        betas = self.headers.get("Anthropic-Beta") or self.headers.get("X-Codex-Beta-Features", "")
        entry = {
            "url": self.headers["Host"] + self.path.partition("?")[0],
            "model": in_path[1] if in_path else body.get("model"),
            "features": [*body, *scripted_model.offered_tools(body), *re.findall(r"[\w-]+", betas)],
            "headers": {name.lower(): value for name, value in self.headers.items()},
        }
        with (self.server.directory / "calls.jsonl").open("ab", buffering=0) as log:
            log.write(json.dumps(entry).encode() + b"\n")
        return entry


if __name__ == "__main__":
    scripted_model.main(*sys.argv[1:], handler=Handler)
