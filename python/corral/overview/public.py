"""Doctor checks of what a phone needs from a public host: units, DNS, TLS and discovery."""

import http.client
import json
import socket
import ssl
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from corral.overview.lines import Level, Line

INVENTORY: Final = Path("/etc/corral/public.json")
DISCOVERY: Final = "/.well-known/matrix/client"
VERSIONS: Final = "/_matrix/client/versions"
REQUEST_TIMEOUT_S: Final = 10.0
RESPONSE_MAX_BYTES: Final = 65_536
# ACME renews a certificate when a third of its lifetime is left, so a sixth means that it failed.
EXPIRY_WARNING_SHARE: Final = 1 / 6
DAY_S: Final = 86_400
EXPIRED: Final = 10  # OpenSSL's X509_V_ERR_CERT_HAS_EXPIRED
LOOPBACK: Final = {"0.0.0.0": "127.0.0.1", "*": "127.0.0.1", "::": "::1", "::0": "::1"}  # noqa: S104


@dataclass(frozen=True)
class Site:
    """A virtual host of nginx. `acme_unit` orders its certificate, if ACME is used."""

    domain: str
    address: str
    port: int
    tls: bool
    acme_unit: str | None

    def connect(self, context: ssl.SSLContext, timeout_s: float) -> ssl.SSLSocket:
        """Connect to the local listener: a host behind NAT may not reach its public address."""
        address = self.address.strip("[]")
        with socket.create_connection(
            (LOOPBACK.get(address, address), self.port), timeout_s
        ) as tcp:
            return context.wrap_socket(tcp, server_hostname=self.domain)

    @property
    def renewal_hint(self) -> str:
        if self.acme_unit is None:
            return "replace the certificate, then 'systemctl reload nginx'"
        return (
            f"see 'journalctl -eu {self.acme_unit}'; fix DNS or port 80, "
            f"then 'systemctl start {self.acme_unit}'"
        )


def check_public(
    variables: Mapping[str, str], within_s: float, inventory: Path = INVENTORY
) -> list[Line]:
    """Run the checks for the host that modules/public/inventory.nix describes. Blocks."""
    if not inventory.exists():
        return []
    host = json.loads(inventory.read_text(encoding="utf-8"))
    timeout_s = min(within_s, REQUEST_TIMEOUT_S)
    lines = list(check_servers(host["units"], variables, within_s))
    homeserver = Site(**host["homeserver"])
    sites = [homeserver]
    if host["web_client"]:
        sites.append(Site(**host["web_client"]))
    for site in sites:
        lines.append(check_name(site.domain))
        if site.tls:
            lines.append(check_certificate(site, timeout_s))
    if homeserver.tls:
        lines += check_client_api(homeserver, timeout_s)
    if host["server_name"] != homeserver.domain:
        lines.append(check_delegation(host["server_name"], homeserver.domain, timeout_s))
    return lines


def check_servers(
    units: Sequence[str], variables: Mapping[str, str], within_s: float
) -> Iterator[Line]:
    """A stopped unit counts too: Synapse stays stopped if PostgreSQL failed before it."""
    try:
        states = subprocess.run(
            ["systemctl", "is-active", *units],
            env=variables,
            capture_output=True,
            text=True,
            timeout=within_s,
            check=False,
        ).stdout.split()
    except OSError, subprocess.SubprocessError:
        states = []
    if len(states) != len(units):
        states = ["unknown"] * len(units)
    for unit, state in zip(units, states, strict=True):
        if state in {"active", "reloading"}:
            yield Line("public", unit, "ok", "is running")
        else:
            hint = f"see 'journalctl -eu {unit}'; then 'systemctl restart {unit}'"
            yield Line("public", unit, "bad", f"is not running ({state})", hint, "server_stopped")


def check_name(domain: str) -> Line:
    """Only a warning, because this host's resolver may differ from a phone's."""
    try:
        socket.getaddrinfo(domain, None)
    except OSError:
        hint = f"add an A or AAAA record, and check it with 'getent ahosts {domain}'"
        return Line(
            "public", f"DNS {domain}", "warn", "the name does not resolve", hint, "name_unresolved"
        )
    return Line("public", f"DNS {domain}", "ok", "the name resolves")


def check_certificate(site: Site, timeout_s: float) -> Line:
    what = f"certificate {site.domain}"
    try:
        with site.connect(ssl.create_default_context(), timeout_s) as connection:
            certificate = connection.getpeercert() or {}
    except ssl.SSLCertVerificationError as error:
        # Phones may trust a private authority that this host does not know.
        level: Level = "bad" if site.acme_unit or error.verify_code == EXPIRED else "warn"
        text = f"is not trusted: {error.verify_message}"
        return Line("public", what, level, text, site.renewal_hint, "certificate_invalid")
    except OSError as error:
        text = f"no TLS connection on port {site.port}: {error.strerror or error}"
        hint = "see 'journalctl -eu nginx'; then 'systemctl restart nginx'"
        return Line("public", what, "bad", text, hint, "tls_unreachable")

    start_s = ssl.cert_time_to_seconds(str(certificate["notBefore"]))
    end_s = ssl.cert_time_to_seconds(str(certificate["notAfter"]))
    left_s = end_s - time.time()
    text = f"expires in {left_s / DAY_S:.0f} days"
    if left_s < (end_s - start_s) * EXPIRY_WARNING_SHARE:
        return Line("public", what, "warn", text, site.renewal_hint, "certificate_expiring")
    return Line("public", what, "ok", text)


def check_client_api(site: Site, timeout_s: float) -> Iterator[Line]:
    """Request what a phone requests before it logs in. The certificate has its own check."""
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    hint = (
        "start the units above, if one is not running; otherwise check the locations of "
        f'services.nginx.virtualHosts."{site.domain}"'
    )
    for path, key in ((DISCOVERY, "m.homeserver"), (VERSIONS, "versions")):
        connection = http.client.HTTPConnection(site.domain)
        try:
            connection.sock = site.connect(context, timeout_s)
            _request_value(connection, path, key)
        except (OSError, http.client.HTTPException) as error:
            yield Line(
                "public", path, "bad", f"the request failed: {error}", hint, "client_api_failing"
            )
        else:
            yield Line("public", path, "ok", "responds")


def check_delegation(server_name: str, domain: str, timeout_s: float) -> Line:
    """A phone that is given a user id asks the server name, which may be another machine."""
    what = f"https://{server_name}{DISCOVERY}"
    try:
        connection = http.client.HTTPSConnection(server_name, timeout=timeout_s)
        _request_value(connection, DISCOVERY, "m.homeserver")
    except (OSError, http.client.HTTPException) as error:
        hint = f"forward that path to {domain}, or have users enter {domain} as their homeserver"
        return Line(
            "public", what, "warn", f"the request failed: {error}", hint, "delegation_failing"
        )
    return Line("public", what, "ok", "responds")


def _request_value(connection: http.client.HTTPConnection, path: str, key: str) -> Any:
    """Return one value of a JSON response, and close the connection."""
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        if response.status != http.HTTPStatus.OK:
            raise http.client.HTTPException(f"HTTP {response.status}")
        return json.loads(response.read(RESPONSE_MAX_BYTES))[key]
    except ValueError, LookupError, TypeError:
        raise http.client.HTTPException(f"the response is not JSON with `{key}`") from None
    finally:
        connection.close()
