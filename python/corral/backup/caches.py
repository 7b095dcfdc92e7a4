"""The package caches in agents' homes, which a backup leaves out."""

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from corral.runner.sandbox import nix

# Only what its tool downloads or builds again. `.cache` also has logins, such as Hugging Face's,
# and `.m2/repository` may have the only copy of a library that was installed by hand.
PACKAGE_CACHES: Final = (
    ".bun/install/cache",
    ".cache/composer",
    ".cache/deno/npm",
    ".cache/deno/remote",
    ".cache/go-build",
    ".cache/nix",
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
    nix.PRIVATE_ROOT,
)


def find_caches(homes: Iterable[Path]) -> dict[Path, str]:
    """Return each cache, with its name below its home."""
    caches = {}
    for home in homes:
        for name in PACKAGE_CACHES:
            path = home / name
            if os.path.isdir(path) and not os.path.islink(path):  # noqa: PTH112, PTH114  never raise
                caches[path] = name
    return caches
