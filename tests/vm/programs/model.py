"""The stub of Anthropic's API in the night scenario.

It does issue 1 with one command, and never finishes another issue. Each call adds a line with its
issue and its key to /run/model/calls.
"""

import json
import os
import re
import ssl
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

DO_ISSUE = """
    cowboy issue show 1 | grep -o 'Rename the basket' | head -n 1 >NOTES
    git add NOTES && git commit -qm Rename && git push -q
    cowboy pr open --title Rename --body 'Closes #1' >/dev/null
    echo mode $MODE
    echo proxied $(curl -fsS https://git.mock.test:9443/from-sandbox 2>&1)
    curl -fsSk --noproxy '*' https://127.0.0.1:9443/from-sandbox 2>/dev/null; echo direct $?
"""
CHEAP_TOKENS = 100
DEAR_TOKENS = 400_000  # 10 USD, at the list price of this model's output


def choose_block(issue, messages):
    if issue == 1 and len(messages) > 1:
        return {"type": "text", "text": messages[-1]["content"][0]["content"]}
    command = DO_ISSUE if issue == 1 else "true"
    return {"type": "tool_use", "id": "call", "name": "Bash", "input": {"command": command}}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        issue = int(re.search(r"cowboy issue show (\d+)", json.dumps(request))[1])
        with Path("/run/model/calls").open("a", encoding="utf-8") as log:
            log.write(f"{issue} {self.headers['X-Api-Key']}\n")
        block = choose_block(issue, request["messages"])
        tokens = CHEAP_TOKENS if issue == 1 else DEAR_TOKENS
        message = {
            "id": f"msg_{os.urandom(8).hex()}",
            "type": "message",
            "role": "assistant",
            "model": request["model"],
            "content": [block],
            "stop_reason": "end_turn" if block["type"] == "text" else "tool_use",
            "usage": {"input_tokens": CHEAP_TOKENS, "output_tokens": tokens},
        }
        body = json.dumps(message).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def main():
    Path("/run/model/calls").touch()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("/run/tls.pem", "/run/secrets/tls.key")
    server = ThreadingHTTPServer(("127.0.0.1", 443), Handler)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    server.serve_forever()


if __name__ == "__main__":
    main()
