"""MkDocs hooks that make a site of the Markdown in the checkout, which is written for GitHub."""

import json
import logging
import posixpath
import re
from pathlib import Path

from mkdocs.structure.files import File

CHECKOUT = Path(__file__).resolve().parents[2]
INDEX = "docs/README.md"

# The files keep their paths, so that relative links work unchanged.
SOURCES = ["*.md", "core/README.md", "docs/**/*.*", "scripts/**/*.*"]

# Weights in the search, by the start of a path. Long lists of names should not hide the page that explains one.
BOOSTS = {
    "docs/getting-started/troubleshooting.md": 2,
    "docs/internals/": 0.3,
    "docs/reference/errors.md": 0.3,
    "docs/reference/nushell.md": 0.3,
    "docs/reference/rhai.md": 0.3,
    "CHANGELOG.md": 0.3,
}

# In strict mode, a warning of a logger below `mkdocs` fails the build.
log = logging.getLogger("mkdocs.hooks")


def on_config(config):
    config.nav = [{"Home": "README.md"}, {"Contents": INDEX}, *read_navigation()]

    # Replaces the script that the plugin `offline` would load from a CDN.
    config.extra["polyfills"] = ["search-source.js", "search.js"]


def read_navigation():
    """Each heading of the index is a section, and each row of a table is a subsection."""
    navigation = []
    for section in (CHECKOUT / INDEX).read_text(encoding="utf-8").split("\n## ")[1:]:
        heading, *lines = section.splitlines()

        entries = []
        for line in lines:
            pages = list_linked_pages(line)
            if pages and line.startswith("|"):
                entries.append({line.split("|")[1].strip(): pages})
            else:
                entries.extend(pages)

        navigation.append({heading: entries})
    return navigation


def list_linked_pages(line):
    """Leaves out links with an anchor, because a page can have only one place in the navigation."""
    links = re.findall(r"\[([^]]+)\]\(([^)]+\.md)\)", line)
    return [{title.replace("`", ""): posixpath.normpath(f"docs/{path}")} for title, path in links]


def on_files(files, config):
    for pattern in SOURCES:
        for source in sorted(CHECKOUT.glob(pattern)):
            path = source.relative_to(CHECKOUT).as_posix()
            files.append(File(path, str(CHECKOUT), config.site_dir, config.use_directory_urls))

    # For static/search.js.
    [worker] = [file for file in files.javascript_files() if "/workers/search." in file.src_uri]
    script = f"const SEARCH_WORKER_SOURCE = {json.dumps(worker.content_string)};"
    files.append(File.generated(config, "search-source.js", content=script))


def on_page_markdown(markdown, page, **_):
    for start, boost in BOOSTS.items():
        if page.file.src_uri.startswith(start):
            page.meta["search"] = {"boost": boost}

    # GitHub nests a list that is indented by two or three spaces, but Python-Markdown needs four.
    return re.sub(r"(?ms)(^```.*?^```)|^ {2,3}- ", lambda match: match[1] or "    - ", markdown)


def on_page_content(html, **_):
    # Marks the blocks with box-drawing characters, for static/site.css.
    html = re.sub(r"<code>(?=[^<]*─)", '<code class="diagram">', html)

    # In a table, GitHub removes the backslash before a pipe even in a code span.
    return re.sub(r"(?s)<td\b.*?</td>", lambda cell: cell[0].replace("\\|", "|"), html)


def on_post_page(html, page, **_):
    for url in re.findall(r'<(?:img|link|script)\b[^>]* (?:src|href)="((?:https?:)?//[^"]*)"', html):
        log.warning(f"{page.file.src_uri} loads {url}, but the site has to work offline")
