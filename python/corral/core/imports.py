"""Keep libraries from loading what a process does not use. Use these only at start-up."""

import gc
import importlib
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import ModuleType


@contextmanager
def hide_module(name: str) -> Iterator[None]:
    """Make an optional import fail in this block, unless the module is already loaded."""
    is_hidden = name not in sys.modules
    if is_hidden:
        sys.modules[name] = None  # type: ignore[assignment]
    try:
        yield
    finally:
        if is_hidden:
            del sys.modules[name]


@contextmanager
def hide_ca_bundle() -> Iterator[None]:
    """Keep aiohttp from reading the CA bundle twice on import, which takes 0.1 s and 3 MiB.

    The process's sessions then need `core.http.client.VerifiedRequest` to trust a server.
    """
    configured = os.environ.get("SSL_CERT_FILE")
    os.environ["SSL_CERT_FILE"] = os.devnull
    try:
        yield
    finally:
        if configured is None:
            del os.environ["SSL_CERT_FILE"]
        else:
            os.environ["SSL_CERT_FILE"] = configured


def import_quickly(name: str) -> ModuleType:
    """Import a helper program's module under `hide_ca_bundle`.

    The garbage collector never visits what exists by then, during the import or at the exit.
    """
    gc.disable()
    try:
        with hide_ca_bundle():
            return importlib.import_module(name)
    finally:
        gc.freeze()
        gc.enable()
