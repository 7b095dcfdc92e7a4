"""Encrypted attachments: the Matrix `EncryptedFile` format, version 2 (AES-256-CTR, SHA-256)."""

import base64
import hashlib
import secrets
from collections.abc import Mapping
from typing import Any


def encrypt(data: bytes) -> tuple[bytes, dict[str, Any]]:
    """Return the bytes to upload and their `EncryptedFile`, which still lacks its `url`."""
    key = secrets.token_bytes(32)
    iv = secrets.token_bytes(8) + bytes(8)
    ciphertext = _aes_ctr(key, iv, data)
    return ciphertext, {
        "v": "v2",
        "key": {
            "kty": "oct",
            "alg": "A256CTR",
            "ext": True,
            "key_ops": ["encrypt", "decrypt"],
            "k": base64.urlsafe_b64encode(key).decode().rstrip("="),
        },
        "iv": to_base64(iv),
        "hashes": {"sha256": to_base64(hashlib.sha256(ciphertext).digest())},
    }


def decrypt(data: bytes, file: Mapping[str, Any]) -> bytes:
    """Decrypt a download. Raises `ValueError` if `file` is malformed or its hash differs."""
    try:
        key = from_base64(file["key"]["k"])
        iv = from_base64(file["iv"])
        expected = from_base64(file["hashes"]["sha256"])
        algorithm = file["key"]["alg"]
    except KeyError, TypeError:
        raise ValueError("the attachment's key, iv or hash is missing") from None
    if algorithm != "A256CTR" or len(key) != 32 or len(iv) != 16:
        raise ValueError("the attachment is not encrypted with AES-256-CTR")
    if hashlib.sha256(data).digest() != expected:
        raise ValueError("the attachment does not match its SHA-256 hash")
    return _aes_ctr(key, iv, data)


def to_base64(data: bytes) -> str:
    """Encode without padding, as Matrix does."""
    return base64.b64encode(data).decode().rstrip("=")


def from_base64(text: str) -> bytes:
    """Decode the standard or the URL-safe alphabet, with or without padding."""
    padded = text + "=" * (-len(text) % 4)
    return base64.b64decode(padded.replace("-", "+").replace("_", "/"))


def _aes_ctr(key: bytes, iv: bytes, data: bytes) -> bytes:
    # It is slow to import, and most processes never see a file.
    from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

    encryptor = Cipher(algorithms.AES(key), modes.CTR(iv)).encryptor()
    return encryptor.update(data) + encryptor.finalize()
