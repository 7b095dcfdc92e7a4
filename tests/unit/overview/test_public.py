"""Doctor's checks of a public host, against a TLS server on loopback and a stub systemctl."""

import contextlib
import http.server
import json
import ssl
import subprocess
import threading
import time

import pytest

from corral.overview import public

pytestmark = pytest.mark.suite("ci")

ACME = "acme-order-renew-localhost.service"
CERTIFICATE = "certificate localhost"
PAGES = {public.DISCOVERY: '{"m.homeserver": {}}', public.VERSIONS: '{"versions": []}'}


@contextlib.contextmanager
def serve(folder, pages, name="localhost"):
    """Serve `pages` with a self-signed certificate of 90 days. Yields the port."""
    subprocess.run(
        [
            *"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes".split(),  # noqa: SIM905
            *("-days", "90", "-subj", f"/CN={name}", "-addext", f"subjectAltName=DNS:{name}"),
            *("-keyout", folder / "key.pem", "-out", folder / "certificate.pem"),
        ],
        capture_output=True,
        check=True,
    )

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200 if self.path in pages else 502)
            self.end_headers()
            self.wfile.write(pages.get(self.path, "").encode())

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "certificate.pem", folder / "key.pem")
    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


def find_problems(folder, port, acme_unit=ACME, states="active active"):
    program = folder / "systemctl"
    program.write_text(f"#!/bin/sh\necho {states}\n")
    program.chmod(0o755)
    site = {"domain": "localhost", "address": "127.0.0.1", "port": port, "tls": True}
    host = {
        "server_name": "localhost",
        "homeserver": site | {"acme_unit": acme_unit},
        "web_client": None,
        "units": ["matrix-synapse.service", "nginx.service"],
    }
    (folder / "public.json").write_text(json.dumps(host))
    lines = public.check_public({"PATH": str(folder)}, 60, folder / "public.json")
    assert len(lines) == 6
    return {line.what: line for line in lines if line.level != "ok"}


@pytest.fixture
def trusted(tmp_path, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "certificate.pem"))
    return tmp_path


def test_a_healthy_host_has_no_problem(trusted):
    with serve(trusted, PAGES) as port:
        assert find_problems(trusted, port) == {}


def test_a_host_that_is_not_public_has_no_checks(tmp_path):
    assert public.check_public({}, 60, tmp_path / "public.json") == []


@pytest.mark.parametrize(
    ("acme_unit", "level", "hint"),
    [(ACME, "bad", f"systemctl start {ACME}"), (None, "warn", "replace the certificate")],
)
def test_a_self_signed_certificate_is_reported(tmp_path, acme_unit, level, hint):
    with serve(tmp_path, PAGES) as port:
        (line,) = find_problems(tmp_path, port, acme_unit).values()
    assert (line.what, line.level) == (CERTIFICATE, level)
    assert "not trusted" in line.text
    assert hint in line.hint


def test_a_certificate_of_another_name_is_reported(trusted):
    with serve(trusted, PAGES, "other.test") as port:
        assert "mismatch" in find_problems(trusted, port)[CERTIFICATE].text


def test_a_certificate_that_was_not_renewed_in_time_is_a_warning(trusted, monkeypatch):
    later_s = time.time() + 80 * public.DAY_S
    monkeypatch.setattr(time, "time", lambda: later_s)
    with serve(trusted, PAGES) as port:
        line = find_problems(trusted, port)[CERTIFICATE]
    assert (line.level, line.text) == ("warn", "expires in 10 days")


@pytest.mark.parametrize("page", ["<html>", "[]", "{}"])
def test_a_site_that_is_no_homeserver_is_reported(trusted, page):
    with serve(trusted, {public.DISCOVERY: page}) as port:
        problems = find_problems(trusted, port)
    assert "m.homeserver" in problems[public.DISCOVERY].text
    assert "HTTP 502" in problems[public.VERSIONS].text


def test_a_stopped_proxy_is_reported_with_its_command(trusted):
    with serve(trusted, PAGES) as port:
        pass
    problems = find_problems(trusted, port, states="active inactive")
    assert set(problems) == {"nginx.service", CERTIFICATE, *PAGES}
    assert "systemctl restart nginx.service" in problems["nginx.service"].hint
