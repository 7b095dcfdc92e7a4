"""Mock upstream of the egress scenario, on the test machine's loopback interface.

It logs each request to /run/mock/requests. `…/stream` sends one event and then stays open.
"""

import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        with Path("/run/mock/requests").open("a", encoding="utf-8") as log:
            log.write(f"{self.headers['Host']} {self.path} {self.headers['Authorization']}\n")
        self.send_response(200)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        self.wfile.write(b"8\r\nreached\n\r\n")
        if self.path.endswith("/stream"):
            self.rfile.read(1)
        self.wfile.write(b"0\r\n\r\n")


def main():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("/run/tls.pem", "/run/secrets/tls.key")
    for port in (443, 8443, 80, 11434):
        server = ThreadingHTTPServer(("127.0.0.1", port), Handler)
        if port in (443, 8443):
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
    threading.Event().wait()


if __name__ == "__main__":
    main()
