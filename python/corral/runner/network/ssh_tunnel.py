"""ssh's ProxyCommand in an isolated sandbox: `ssh_tunnel.py PROXY_PORT HOST PORT`.

It is a script, and imports nothing of Corral.
"""

import contextlib
import os
import socket
import sys
import threading

CHUNK_BYTES = 64 * 1024


def connect(proxy_port: int, host: str, port: int) -> socket.socket:
    if host in ("localhost", "127.0.0.1", "::1"):  # the sandbox's own server comes first
        with contextlib.suppress(OSError):
            return socket.create_connection((host, port))
    target = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    proxy = socket.create_connection(("127.0.0.1", proxy_port))
    proxy.sendall(f"CONNECT {target} HTTP/1.1\r\n\r\n".encode())
    head = b""
    while not head.endswith(b"\r\n\r\n") and (byte := proxy.recv(1)):
        head += byte
    status = head.decode().partition("\r")[0].removeprefix("HTTP/1.1 ")
    if not status.startswith("200 "):
        sys.exit(f"{target}: {status}")
    return proxy


def send_input(server: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while chunk := os.read(0, CHUNK_BYTES):
            server.sendall(chunk)
        server.shutdown(socket.SHUT_WR)


def main() -> None:
    proxy_port, host, port = sys.argv[1:]
    try:
        server = connect(int(proxy_port), host, int(port))
        server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        threading.Thread(target=send_input, args=(server,), daemon=True).start()
        while chunk := server.recv(CHUNK_BYTES):
            sys.stdout.buffer.write(chunk)
            sys.stdout.buffer.flush()
    except OSError as error:
        sys.exit(f"{host}:{port}: {error.strerror}")


if __name__ == "__main__":
    main()
