"""Give Synapse a registration secret, unless its configuration has one. Runs before Synapse.

Usage: registration_secret.py GENERATED SETTINGS COPY CONFIG...

Synapse refuses to start with both an inline secret and a file, and Nix cannot read
`extraConfigFiles`. This writes the choice to SETTINGS, which Synapse loads, and the secret to COPY,
for corral-users. GENERATED is the file of a secret that Corral made.
"""

import os
import secrets
import sys
from pathlib import Path

import yaml

INLINE, FILE = "registration_shared_secret", "registration_shared_secret_path"


def read_settings(paths: list[Path]) -> dict[str, str]:
    """Merge files and directories as Synapse does: a later key replaces an earlier one."""
    settings = {}
    for path in paths:
        for file in sorted(path.glob("*.yaml")) if path.is_dir() else [path]:
            try:
                content = yaml.safe_load(file.read_bytes())
            except OSError, yaml.YAMLError:
                continue  # Synapse reports it, and the error may quote a secret
            if isinstance(content, dict):
                settings |= {key: content[key] for key in (INLINE, FILE) if key in content}
    return settings


def write_file(path: Path, text: str) -> None:
    new = path.with_name(f"{path.name}.new")
    with new.open("w", encoding="utf-8") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    new.replace(path)


def main() -> None:
    os.umask(0o077)
    generated, output, copy, *configs = map(Path, sys.argv[1:])
    settings = read_settings(configs)
    if not settings.get(INLINE) and not settings.get(FILE):
        if not generated.exists():
            write_file(generated, f"{secrets.token_hex(32)}\n")
        settings = {FILE: str(generated)}
    write_file(output, yaml.safe_dump(settings))
    try:
        secret = settings.get(INLINE) or Path(settings[FILE]).read_text(encoding="utf-8")
    except OSError:
        return  # Synapse reports it
    write_file(copy, str(secret))


if __name__ == "__main__":
    main()
