"""MkDocs hooks that supply the site's files and navigation."""

import logging
from pathlib import Path
from typing import Any

import markup
import tree
from mkdocs.structure.files import File, Files, InclusionLevel

ROOT = Path(__file__).resolve().parent.parent.parent

log = logging.getLogger("mkdocs.hooks.corral")


class SourceFile(File):  # type: ignore[misc]  # MkDocs is untyped
    """A page that shows a source file. It has the file's name, so links to the file resolve."""

    def is_documentation_page(self) -> bool:
        return True


def on_config(config: Any) -> Any:
    found = tree.Tree.of(ROOT)
    config.extra["tree"] = found
    config.nav = found.nav()
    config.markdown_extensions.append(markup.GitHubMarkdown())
    # A site that is opened from disk needs no 404 page.
    config.theme.static_templates -= {"404.html"}
    for page in found.missing():
        log.warning("%s is named neither in %s nor in its folder's README", page, tree.INDEX)
    return config


def on_files(files: Files, config: Any) -> Files:
    found: tree.Tree = config.extra["tree"]
    for page in found.texts:
        files.append(_page(config, page))
    for path in found.named:
        for file in _shown(found, path, config):
            files.append(file)
    return files


def _page(config: Any, page: str) -> File:
    # Avoid the name `index`: the theme would treat it as a section's front page.
    dest = "docs/pages.html" if page == tree.INDEX else None
    return File(page, str(ROOT), config.site_dir, use_directory_urls=False, dest_uri=dest)


def _shown(found: tree.Tree, path: str, config: Any) -> list[File]:
    if (ROOT / path).is_dir():
        return [_generated(config, path, f"{path}/index.html", tree.folder_page(found, path))]
    if Path(path).suffix in tree.PICTURES:
        return [File(path, str(ROOT), config.site_dir, use_directory_urls=False)]
    raw = File.generated(config, f"{tree.RAW}/{path}", abs_src_path=str(ROOT / path))
    return [raw, _generated(config, path, f"{path}.html", tree.source_page(found, path))]


def _generated(config: Any, path: str, dest: str, content: str) -> File:
    listed = path.startswith("docs/")  # the index page puts some of these in the navigation
    file = SourceFile(
        path,
        None,
        config.site_dir,
        use_directory_urls=False,
        dest_uri=dest,
        inclusion=InclusionLevel.INCLUDED if listed else InclusionLevel.NOT_IN_NAV,
    )
    file.generated_by = "corral"
    file.content_string = content
    return file


def on_page_markdown(text: str, page: Any, **_: Any) -> str:
    # Hide the sidebars: the start page's picture and source listings need the full width.
    if page.file.src_uri == tree.START or isinstance(page.file, SourceFile):
        page.meta["hide"] = ["navigation", "toc"]
    return text
