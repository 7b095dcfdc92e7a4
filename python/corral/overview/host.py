"""Doctor checks of a NixOS host: secrets that changed but were not applied, and denied egress."""

import hashlib
import re
import subprocess
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from corral.core.errors import ConfigError
from corral.core.files import read_secret
from corral.overview.lines import Line

DENIALS_SHOWN_MAX: Final = 5
# Agents choose the URL, so only its host and port are shown.
_DENIAL: Final = re.compile(
    r'Proxying refused on filtered url "(http://)?(?:[^/"@\n]*@)?([A-Za-z0-9.:\[\]-]{1,260})'
)
_JOURNAL: Final = ("journalctl", "--since=-24h", "--lines=10000", "--output=cat", "--no-pager")


def examine(variables: Mapping[str, str], within_s: float) -> list[Line]:
    """Run all host checks. Blocks."""
    acl = Path(variables.get("COWBOY_RUNTIME_DIR", "/run/cowboy")) / "redis.acl"
    try:
        lines = [
            *stale_passwords(Path("/etc/cowboy/secrets.list"), acl),
            *stale_files(Path("/etc/corral/watched.list"), Path("/run/corral-rotate")),
        ]
    except OSError as error:
        text = f"not checked: {error.filename}: {error.strerror}"
        lines = [Line("host", "secrets", "warn", text, "run the command as root")]
    for file in sorted(Path("/etc/cowboy").glob("*/egress.filter")):
        lines.append(_egress(file.parent.name, variables, within_s))
    return lines


def stale_passwords(table: Path, acl: Path) -> Iterator[Line]:
    """Compare each Redis password file with the hash in the ACL."""
    users = {row.split()[1]: row for row in _rows(acl)}
    for row in _rows(table) if users else []:
        credential, file, *_ = row.split()
        try:
            digest = _sha256(read_secret(Path(file)).encode())
        except ConfigError as error:
            yield Line("host", credential, "bad", error.message, "restore the file")
            continue
        if digest not in users.get(credential.removeprefix("redis-"), ""):
            text = f"{file} differs from the password in the Redis ACL"
            yield Line("host", credential, "bad", text, "systemctl start cowboy-rotate")


def stale_files(table: Path, stamps: Path) -> Iterator[Line]:
    """Compare each token or key file with the digest that corral-rotate recorded."""
    for row in _rows(table):
        unit, _, name = row.partition(" ")
        file, recorded = Path(name), _rows(stamps / _sha256(row.encode()))
        if not file.is_file() or not (content := file.read_bytes()):
            text = f"{file} is missing or empty, so the next start will fail"
            yield Line("host", unit, "bad", text, "restore the file")
        elif recorded and recorded != [_sha256(content)]:
            text = f"{file} changed after the unit loaded it"
            yield Line("host", unit, "bad", text, "systemctl start corral-rotate")


def denials(agent: str, log: str) -> Line:
    """Summarise the denied requests in the log of an agent's egress proxy."""
    counts = Counter("".join(found) for found in _DENIAL.findall(log))
    if not counts:
        return Line("host", f"egress {agent}", "ok", "no denied requests in 24 hours")
    top = ", ".join(f"{host} ({count})" for host, count in counts.most_common(DENIALS_SHOWN_MAX))
    hint = f"to allow HTTPS to a host, add it to services.cowboy.agents.{agent}.egress.allowedHosts"
    return Line("host", f"egress {agent}", "warn", f"denied in 24 hours: {top}", hint)


def _egress(agent: str, variables: Mapping[str, str], within_s: float) -> Line:
    unit = f"--unit=corral-egress-{agent}"
    try:
        log = subprocess.check_output(
            [*_JOURNAL, unit], env=variables, stderr=subprocess.DEVNULL, timeout=within_s
        )
    except (OSError, subprocess.SubprocessError):
        text = "not checked: the journal could not be read"
        return Line("host", f"egress {agent}", "warn", text, f"journalctl {unit}")
    return denials(agent, log.decode(errors="replace"))


def _rows(file: Path) -> list[str]:
    return file.read_text(encoding="utf-8").splitlines() if file.exists() else []


def _sha256(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()
