"""The package caches in the sandboxes' homes, which a backup leaves out."""

import os
from pathlib import Path
from typing import Final

from corral.local.backups.layout import list_homes

# Only what its tool downloads or builds again. `.cache` also has logins, such as Hugging Face's,
# and `.m2/repository` may have the only copy of a library that was installed by hand.
PACKAGE_CACHES: Final = (
    ".bun/install/cache",
    ".cache/composer",
    ".cache/deno/npm",
    ".cache/deno/remote",
    ".cache/go-build",
    ".cache/node-gyp",
    ".cache/node/corepack",
    ".cache/pip",
    ".cache/pnpm",
    ".cache/pypoetry/artifacts",
    ".cache/pypoetry/cache",
    ".cache/uv",
    ".cache/yarn",
    ".cargo/git",
    ".cargo/registry",
    ".gradle/caches",
    ".gradle/wrapper/dists",
    ".local/share/pnpm/store",
    ".npm/_cacache",
    ".npm/_npx",
    ".nuget/packages",
    ".yarn/berry/cache",
    "go/pkg/mod",
)


def find_caches(directory: Path) -> dict[Path, str]:
    """Return each cache in a deployment, with its name below its home."""
    caches = {}
    for home in list_homes(directory):
        for name in PACKAGE_CACHES:
            path = home / name
            if os.path.isdir(path) and not os.path.islink(path):  # noqa: PTH112, PTH114  never raise
                caches[path] = name
    return caches
