"""Run Synapse in a private directory.

It listens on loopback, without federation. Every user of the machine reaches that port, so
registration is closed, and accounts are made with the shared secret. Only failed logins have a rate
limit.
"""

import base64
import importlib.util
import json
import os
import secrets
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from corral.core.errors import UnavailableError
from corral.core.files import FileError, describe_loss, read_config
from corral.core.http import probe
from corral.local import hints
from corral.local.notes import print_note
from corral.local.servers import config_files, folder_names, wait
from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.servers.process import ServerProcess
from corral.local.servers.redis import write_private
from corral.local.servers.tether import tethered

PYTHON_VARIABLE = "CORRAL_SYNAPSE_PYTHON"
SHARED_SECRET_FILE = "shared.secret"  # noqa: S105  a file name
START_TIMEOUT_S = 120.0
# Rate and burst limits far above anything that a test or a person reaches.
UNLIMITED = {"per_second": 1_000_000, "burst_count": 1_000_000}
FAILED_LOGINS = {"per_second": 0.1, "burst_count": 5}  # of one account


def find_python() -> Path:
    """Find an interpreter with Synapse: `CORRAL_SYNAPSE_PYTHON`, a checkout's, or our own."""
    named = os.environ.get(PYTHON_VARIABLE)
    prefix = Path(sys.prefix)
    beside = prefix.with_name(prefix.name.removesuffix("-floor") + "-synapse")
    python = Path(named) if named else beside / "bin" / "python"
    # An installation's environment may be in a project, where an agent can create its neighbour.
    is_installed = Path(__file__).is_relative_to(prefix)
    if (named or not is_installed) and python.exists():
        return python
    if named:
        raise UnavailableError(f"no Synapse: {PYTHON_VARIABLE}={python} does not exist")
    if importlib.util.find_spec("synapse") is not None:
        return Path(sys.executable)
    raise UnavailableError(
        "Synapse is not installed", hint=f"install it with: {hints.install('matrix-synapse')}"
    )


@dataclass(frozen=True)
class Options:
    """Synapse's options.

    `database` is Synapse's own setting; None means SQLite in its directory. `registrations` are the
    appservice registrations. `settings` override the generated configuration. `retry_first_ms` and
    `retry_max_ms` limit the backoff before a transaction is resent. `overrides` also override a
    configuration that the user edited.
    """

    server_name: str = "corral.test"
    port: int = 0
    database: Mapping[str, Any] | None = None
    registrations: Sequence[Mapping[str, Any]] = ()
    retry_first_ms: int = 100
    retry_max_ms: int = 500
    settings: Mapping[str, Any] = field(default_factory=dict)
    overrides: Mapping[str, Any] = field(default_factory=dict)


class Synapse(ServerProcess):
    """The server process. Its data and keys survive `kill` and `stop`."""

    what = "Synapse"

    def __init__(self, directory: Path, options: Options, python: Path | None = None) -> None:
        super().__init__(directory)
        self.options = options
        self.python = python or find_python()
        self.port = options.port or free_port()
        self.config_file = directory / "homeserver.json"
        self.overrides_file = directory / "overrides.json"
        self.log_file = directory / "synapse.log"

    @property
    def server_name(self) -> str:
        return self.options.server_name

    @property
    def url(self) -> str:
        return f"http://{LOOPBACK}:{self.port}"

    # ------------------------------------------------------------ configuration

    def write(self) -> None:
        """Write the server's files. The key is generated only once, to keep its identity."""
        self.directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        key = self.directory / "signing.key"
        if describe_loss(key):
            seed = base64.b64encode(secrets.token_bytes(32)).decode().rstrip("=")
            write_private(key, f"ed25519 a_corral {seed}\n")
        files = []
        for number, registration in enumerate(self.options.registrations):
            file = self.directory / f"appservice-{number}.json"
            write_private(file, json.dumps(registration))
            files.append(str(file))
        write_private(self.directory / "log.json", json.dumps(_logging(self.log_file)))
        self._write_settings(self._settings(files))

    def _write_settings(self, settings: Mapping[str, Any]) -> None:
        """Write the configuration, and the overrides that also apply if the user has edited it.

        An edited file can still have the open registration that an earlier release generated.
        """
        last = config_files.read_last(self.config_file) | self._read_overrides()
        overrides = {"enable_registration": settings["enable_registration"]}
        overrides |= self.options.overrides
        if last.get("enable_registration") and not overrides["enable_registration"]:
            print_note(
                "Synapse's registration is now closed; whoever has an account keeps it",
                "`corral messages` shows who has written, and bridge.allowed_senders who may",
            )
        config_files.write(self.config_file, settings, overridden=overrides)
        write_private(self.overrides_file, json.dumps(overrides, default=str))

    def _read_overrides(self) -> dict[str, Any]:
        try:
            return read_config(self.overrides_file)
        except FileError:  # the file is written anew
            return {}

    def _settings(self, registration_files: list[str]) -> dict[str, Any]:
        listener = {
            "port": self.port,
            "bind_addresses": [LOOPBACK],
            "type": "http",
            "resources": [{"names": ["client"]}],
        }
        module = {
            "module": "synapse_module.QuickRetries",
            "config": {
                "first_ms": self.options.retry_first_ms,
                "max_ms": self.options.retry_max_ms,
            },
        }
        rates = ("message", "registration", "joins", "invites", "room_creation")
        sqlite = {"name": "sqlite3", "args": {"database": str(self.directory / "synapse.db")}}
        return {
            "server_name": self.server_name,
            "public_baseurl": f"{self.url}/",
            "pid_file": str(self.directory / "synapse.pid"),
            "listeners": [listener],
            "database": self.options.database or sqlite,
            "log_config": str(self.directory / "log.json"),
            "media_store_path": str(self.directory / "media"),
            "signing_key_path": str(self.directory / "signing.key"),
            "macaroon_secret_key": self._secret("macaroon.secret"),
            "form_secret": self._secret("form.secret"),
            "registration_shared_secret": self._secret(SHARED_SECRET_FILE),
            "report_stats": False,
            "enable_registration": False,
            "enable_registration_without_verification": True,  # or it could not be opened
            "trusted_key_servers": [],
            "federation_domain_whitelist": [],
            "presence": {"enabled": False},
            "app_service_config_files": registration_files,
            "modules": [module],
            **{f"rc_{name}": _rate(name) for name in rates},
            "rc_login": _rate("login") | {"failed_attempts": FAILED_LOGINS},
            **self.options.settings,
        }

    def _secret(self, file_name: str) -> str:
        path = self.directory / file_name
        if describe_loss(path):
            write_private(path, secrets.token_hex(16))
        return path.read_text(encoding="ascii")

    # ------------------------------------------------------------ lifecycle

    def argv(self) -> list[str]:
        configs = ["-c", str(self.config_file), "-c", str(self.overrides_file)]
        return [str(self.python), "-P", "-m", "synapse.app.homeserver", *configs]

    def environment(self) -> dict[str, str]:
        """Synapse's environment, with our module on its path."""
        kept = {name: os.environ[name] for name in ("PATH", "HOME", "TMPDIR") if name in os.environ}
        folder_names.check_for_synapse(self.directory)
        module_dir = self.directory / "modules"
        module_dir.mkdir(exist_ok=True, mode=0o700)
        source = Path(__file__).with_name("synapse_module.py")
        (module_dir / source.name).write_bytes(source.read_bytes())
        return kept | {"PYTHONPATH": str(module_dir), "SYNAPSE_ASYNC_IO_REACTOR": "0"}

    def start(self, timeout_s: float = START_TIMEOUT_S) -> None:
        """Start the server with its existing data, and wait until it responds."""
        self.write()
        output = self.directory / "output.log"
        self._spawn(tethered(self.argv()), output, self.environment())
        wait.until(self._responds, timeout_s, f"Synapse on {self.url} to respond")

    def _responds(self) -> bool:
        self._must_run(f"see output.log and {self.log_file.name} there")
        return answers(self.url)


def answers(url: str) -> bool:
    """Whether a homeserver responds at this URL. Blocks for at most a few seconds."""
    return probe.fetch(f"{url}/_matrix/client/versions").status == 200


def _rate(name: str) -> dict[str, Any]:
    """Return the setting `rc_NAME` without a limit. Some of them have several parts."""
    parts = {
        "joins": ("local", "remote"),
        "invites": ("per_room", "per_user", "per_issuer"),
        "login": ("address", "account"),
    }.get(name)
    return dict.fromkeys(parts, UNLIMITED) if parts else dict(UNLIMITED)


def _logging(file: Path) -> dict[str, Any]:
    """Log warnings, and Synapse's deliveries to appservices."""
    return {
        "version": 1,
        "formatters": {"plain": {"format": "%(asctime)s %(levelname)s %(name)s %(message)s"}},
        "handlers": {
            "file": {
                "class": "logging.FileHandler",
                "filename": str(file),
                "formatter": "plain",
                "encoding": "utf8",
            }
        },
        "loggers": {"synapse.appservice": {"level": "INFO"}},
        "root": {"level": "WARNING", "handlers": ["file"]},
        "disable_existing_loggers": False,
    }
