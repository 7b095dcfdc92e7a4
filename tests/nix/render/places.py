"""Map nixpkgs packages to the paths of their programs on Debian.

A rendered unit sees only the listed programs, so a unit that omits a package from `path` fails on
Debian too.
"""

import tomllib
from dataclasses import dataclass
from pathlib import Path

_PROJECT = Path(__file__).resolve().parents[3] / "python" / "pyproject.toml"
_OURS = sorted(tomllib.loads(_PROJECT.read_text(encoding="utf-8"))["project"]["scripts"])

# Where Debian's programs are that are not in /usr/bin.
_SBIN = frozenset(
    "bridge ip iptables nft nginx nologin poweroff runuser sysctl tc useradd usermod".split()  # noqa: SIM905
)

_PROGRAMS = {
    "acl": "getfacl setfacl",
    "bash": "bash sh",
    "bubblewrap": "bwrap",
    "caddy": "caddy",
    "coreutils": (
        "[ arch b2sum base32 base64 basename basenc cat chgrp chmod chown cksum comm cp csplit cut"
        " date dd df dir dircolors dirname du echo env expand expr factor false fmt fold groups"
        " head hostid id install join link ln logname ls md5sum mkdir mkfifo mknod mktemp mv nice"
        " nl nohup nproc numfmt od paste pathchk pinky pr printenv printf ptx pwd readlink realpath"
        " rm rmdir runcon seq sha1sum sha224sum sha256sum sha384sum sha512sum shred shuf sleep sort"
        " split stat stdbuf stty sum sync tac tail tee test timeout touch tr true truncate tsort"
        " tty uname unexpand uniq unlink users vdir wc who whoami yes"
    ),
    "corral": " ".join(_OURS),
    "curl": "curl",
    "diffutils": "cmp diff",
    "findutils": "find xargs",
    "gawk": "awk gawk",
    "getent": "getent",
    "git": "git",
    "gnugrep": "egrep fgrep grep",
    "gnused": "sed",
    "gnutar": "tar",
    "gzip": "gunzip gzip zcat",
    "iproute2": "bridge ip ss tc",
    "iptables": "iptables",
    "iputils": "ping",
    "jq": "jq",
    "netcat": "nc",
    "nftables": "nft",
    "nginx": "nginx",
    "openssl": "openssl",
    "procps": "kill pgrep pkill ps sysctl",
    "python3": "python3",
    "redis": "redis-cli redis-server",
    "shadow": "nologin useradd usermod",
    "sqlite": "sqlite3",
    "systemd": (
        "busctl journalctl poweroff systemctl systemd-analyze systemd-cat systemd-notify"
        " systemd-run systemd-tmpfiles"
    ),
    "tinyproxy": "tinyproxy",
    "tmux": "tmux",
    "util-linux": (
        "fallocate findmnt flock getopt ionice ipcmk ipcs logger lsblk lscpu lsns mcookie mount"
        " mountpoint namei nsenter prlimit rev runuser setpriv setsid taskset umount unshare"
    ),
    "valkey": "valkey-cli valkey-server",
}

# Names that a tree of nixpkgs uses for the same thing.
_ALIASES = {
    "bash-interactive": "bash",
    "python3-env": "python3",
}

PROXY = "lib/systemd/systemd-socket-proxyd"

OURS = {name: f"/opt/corral/bin/{name}" for name in _OURS}

_ELSEWHERE = {
    **{("corral", f"bin/{name}"): place for name, place in OURS.items()},
    # Both are where tests/vm/servers.py puts them.
    ("matrix-synapse", "bin/synapse_homeserver"): "/opt/synapse/bin/synapse_homeserver",
    **{
        ("postgresql", f"bin/{name}"): f"/usr/local/lib/postgresql/bin/{name}"
        for name in ("initdb", "pg_dump", "pg_isready", "pg_restore", "postgres", "psql")
    },
    ("systemd", PROXY): f"/usr/{PROXY}",
    ("tzdata", "share/zoneinfo"): "/usr/share/zoneinfo",
}


@dataclass(frozen=True)
class UnknownPackageError(Exception):
    """A rendered file names a package that nobody said where to find on Debian."""

    package: str

    def __str__(self) -> str:
        return f"{self.package}: has no Debian counterpart in {__name__}; add it, or use --check"


def links(package: str) -> dict[str, str]:
    """Path below the package's directory -> path on Debian. Raises UnknownPackageError."""
    name = _ALIASES.get(package, package)
    found = {below: target for (owner, below), target in _ELSEWHERE.items() if owner == name}
    if name not in _PROGRAMS:
        if not found and name not in {"glibc-locales", "glibcLocales"}:
            raise UnknownPackageError(package)
        return found
    for program in _PROGRAMS[name].split():
        place = "/usr/sbin" if program in _SBIN else "/usr/bin"
        found.setdefault(f"bin/{program}", f"{place}/{program}")
    return found
