"""The gateway's TLS certificate: the operator's, or a self-signed one that clients pin. Blocks."""

import hashlib
import os
import socket
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from corral.core import files
from corral.core.errors import ConfigError, StorageError
from corral.gateway.addresses import ListenAddress
from corral.gateway.plain_settings import Settings

OWN_FILE: Final = "tls.pem"  # the key and its certificate, which one rename stores together
NO_EXPIRY: Final = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)  # RFC 5280, 4.1.2.5


def prepare_context(settings: Settings) -> ssl.SSLContext | None:
    """Load the certificate, creating the gateway's own at first. None means that TLS is off."""
    if settings.address is None or not settings.tls:
        return None
    if settings.tls_cert_file:
        return load_context(settings.tls_cert_file, settings.tls_key_file)
    own = settings.state_dir / OWN_FILE
    if not os.path.lexists(own):
        _store_key(own, build_self_signed(settings.address))
    return load_context(own, None)


def load_context(certificate: Path, key: Path | None) -> ssl.SSLContext:
    """Load a certificate and its key. Raises `ConfigError`."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    try:
        context.load_cert_chain(certificate, key, password="")  # or OpenSSL would prompt for one
    except OSError as error:
        raise ConfigError(
            f"cannot use the TLS certificate {certificate} with the key in {key or 'that file'}: "
            f"{error.strerror}",
            hint="both must be readable PEM and belong together, and the key has no password",
        ) from None
    return context


def read_fingerprint(settings: Settings) -> str:
    """Return the SHA-256 of the gateway's own certificate, or "" if it does not use that one."""
    if settings.address is None or not settings.tls or settings.tls_cert_file:
        return ""
    text = files.read_text(settings.state_dir / OWN_FILE)
    body = text.partition(ssl.PEM_HEADER)[2].partition(ssl.PEM_FOOTER)[0]
    encoded = ssl.PEM_cert_to_DER_cert(ssl.PEM_HEADER + body + ssl.PEM_FOOTER)
    return hashlib.sha256(encoded).hexdigest()


def build_self_signed(address: ListenAddress) -> bytes:
    """Return a new key and certificate as PEM. Its names are for clients that cannot pin it."""
    from cryptography import x509  # only the first start needs it
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    key = ec.generate_private_key(ec.SECP256R1())
    serial = x509.random_serial_number()
    subject = x509.Name.from_rfc4514_string(f"CN=corral-gateway {serial:x}")
    names: list[x509.GeneralName] = [x509.DNSName("localhost")]
    hostname = socket.gethostname()
    if hostname.isascii():
        names.append(x509.DNSName(hostname))
    if not address.host.is_unspecified:
        names.append(x509.IPAddress(address.host))
    certificate = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(serial)
        .not_valid_before(datetime.now(UTC) - timedelta(days=1))
        .not_valid_after(NO_EXPIRY)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    secret = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return secret + certificate.public_bytes(pem)


def _store_key(path: Path, content: bytes) -> None:
    partial = path.with_suffix(".partial")
    try:
        partial.unlink(missing_ok=True)
        partial.touch(mode=0o600, exist_ok=False)
        with partial.open("wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        partial.replace(path)
        files.sync_folder(path.parent)
    except OSError as error:
        raise StorageError(f"cannot write {path}: {error.strerror}") from None
