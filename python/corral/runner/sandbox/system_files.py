"""Replace the system's files that would not work in a sandbox. Functions raise `OSError`."""

import contextlib
import glob
import os
import pwd
import re
import shlex
import sys
from pathlib import Path
from typing import Final

from corral.runner import network
from corral.runner.network.plan import NODE_PRELOAD, PROXY_PORT, NetworkPlan
from corral.runner.sandbox.copies import Copies, read_if_possible
from corral.runner.sandbox.layout import VISIBLE, Access, Layout
from corral.runner.sandbox.programs import trace_links

HOSTS: Final = Path("/etc/hosts")
PASSWD: Final = Path("/etc/passwd")
PROFILES: Final = (Path("/etc/profile"), Path("/usr/etc/profile"))
RESOLVER: Final = Path("/etc/resolv.conf")
SSH_CONFIG: Final = Path("/etc/ssh/ssh_config")
VENDOR_SSH_CONFIG: Final = Path("/usr/etc/ssh/ssh_config")  # as on openSUSE
SSH_KEY: Final = ".ssh/id_ed25519"
_INCLUDE: Final = re.compile(r"^[ \t]*include[ \t=]+(.+)", re.IGNORECASE | re.MULTILINE)


def replace_passwd(
    layout: Layout, copies: Copies, home: Path, user_home: Path, key_home: Path | None = None
) -> None:
    """Make the private home the account's home, because ssh ignores HOME.

    If the settings show files of the user's `.ssh`, ssh keeps them until the agent has a key.
    """
    mounted = [path for path, access in layout.mounts.items() if access in VISIBLE]
    ssh_folder = user_home.resolve() / ".ssh"
    shows_user_ssh = any(path.is_relative_to(ssh_folder) for path in (*layout.links, *mounted))
    if shows_user_ssh and not os.path.lexists((key_home or home) / SSH_KEY):
        return
    try:
        user = pwd.getpwuid(os.getuid())
    except KeyError:
        return
    real = PASSWD.resolve()
    content = read_if_possible(real)
    if content is None or re.search("[:\n]", str(home)):  # these separate the file's fields
        return
    own = f"{user.pw_name}:x:{user.pw_uid}:{user.pw_gid}:{user.pw_gecos}:{home}:{user.pw_shell}"
    lines = os.fsdecode(content).split("\n")
    others = [line for line in lines if not line.startswith(f"{user.pw_name}:")]
    layout.overlays[real] = copies.store(os.fsencode("\n".join([own, *others])))


def extend_profile(layout: Layout, copies: Copies) -> None:
    """Keep the agent's PATH in a login shell, in which Codex runs its commands."""
    ending = Path(__file__).with_name("login_path.sh").read_bytes()
    for path in map(Path.resolve, PROFILES):
        if layout.find_access(path) in VISIBLE and (content := read_if_possible(path)):
            layout.overlays[path] = copies.store(content + b"\n" + ending)


def replace_ssh_includes(layout: Layout, copies: Copies) -> None:
    """Mount the user's own copies: root's files appear as nobody's, and ssh refuses those."""
    paths = [SSH_CONFIG.resolve()]
    for path in paths:  # the list grows
        content = read_if_possible(path) if layout.find_access(path) is Access.READ else None
        if content is None:
            continue
        if path != paths[0]:
            layout.overlays[path] = copies.store(content)
        includes = _list_includes(os.fsdecode(content))
        paths += [include for include in includes if include not in paths]


def add_ssh_proxy(layout: Layout, copies: Copies) -> None:
    """ssh ignores the proxy variables. This setting also holds under any `core.sshCommand`."""
    script = Path(network.__file__).with_name("ssh_tunnel.py")
    tunnel = shlex.join([sys.executable, "-IS", str(script), str(PROXY_PORT)]).replace("%", "%%")
    for path in (SSH_CONFIG.resolve(), VENDOR_SSH_CONFIG):
        if (content := read_if_possible(path)) is not None:
            setting = os.fsencode(f"ProxyCommand {tunnel} %h %p\n")
            layout.overlays[path] = copies.store(setting + content)


def replace_hosts(layout: Layout, copies: Copies, plan: NetworkPlan) -> None:
    """Lead the names of allowed hosts to their relays."""
    from corral.runner.network import relays

    addresses = relays.assign_addresses(plan)
    if addresses and (content := read_if_possible(HOSTS)) is not None:
        real, links = trace_links(HOSTS)
        text = relays.rewrite_hosts_file(os.fsdecode(content), addresses)
        layout.links |= links
        layout.overlays[real] = copies.store(os.fsencode(text))


def add_node_preload(layout: Layout) -> None:
    """Mount it outside Corral's folder, which `nix develop` hides if that is in the Nix store."""
    layout.overlays[NODE_PRELOAD] = Path(__file__).with_name(NODE_PRELOAD.name)


def _list_includes(config: str) -> list[Path]:
    names = []
    for line in _INCLUDE.findall(config):
        with contextlib.suppress(ValueError):  # ssh reports an unclosed quote
            for pattern in shlex.split(line, comments=True):
                names += glob.glob(str(SSH_CONFIG.parent / pattern))  # noqa: PTH207  it is absolute
    return [Path(os.path.realpath(name)) for name in names]


def replace_resolver(layout: Layout, copies: Copies) -> None:
    """Mount a copy of a linked resolv.conf. A mount of the file would miss its replacement."""
    real, links = trace_links(RESOLVER)
    layout.links |= links
    if layout.find_access(real) not in VISIBLE:
        layout.overlays[real] = update_resolver(copies)


def update_resolver(copies: Copies) -> Path:
    return copies.update(RESOLVER.name, read_if_possible(RESOLVER) or b"")
