"""Give a source archive of this folder the README and the licence, which are symlinks here."""

import os
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class SymlinkResolver(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        files = build_data["force_include"]
        build_data["force_include"] = {os.path.realpath(path): files[path] for path in files}
