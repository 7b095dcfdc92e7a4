"""A MkDocs hook. The site holds only docs/, so a link to another file becomes that file's path."""

import posixpath
import re
from typing import Any

_LINK = re.compile(r"\[([^\[\]]+)\]\((\.\./[^)#\s]+)[^)\s]*\)")


def on_page_markdown(text: str, page: Any, **_: Any) -> str:
    def replace_link(link: re.Match[str]) -> str:
        path = posixpath.normpath(f"docs/{page.file.src_uri}/../{link[2]}")
        return link[0] if path.startswith("docs/") else f"{link[1]} (`{path}`)"

    return _LINK.sub(replace_link, text)
