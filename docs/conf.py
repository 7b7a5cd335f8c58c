"""Configure Sphinx for `make docs`. The pages are plain Markdown; the site's navigation is derived from their links."""

import re

from sphinx.application import Sphinx

project = "weave"
extensions = ["myst_parser", "sphinx_copybutton"]
root_doc = "docs/index"
include_patterns = ["*.md", "docs/**.md", "examples/**.md"]
exclude_patterns = ["build", "dist", ".*"]  # build/ has root file systems, whose links Sphinx would follow
myst_heading_anchors = 4
smartquotes = False  # would turn `--option` into a dash
highlight_language = "none"
suppress_warnings = ["misc.highlighting_failure"]
html_theme = "furo"
html_title = "weave"
html_static_path = ["site"]
html_css_files = ["site.css"]
html_show_copyright = False
copybutton_selector = "div:not(.highlight-text) > div.highlight pre"  # commands and files, but not output
html_copy_source = False
html_search_scorer = "docs/site/scorer.js"
html_show_search_summary = False  # a summary needs `fetch`, which browsers forbid for local files

_LISTED_PAGE = re.compile(r"^[*|] \[([^\]]+)\]\(([^)#]+)\.md\)", re.MULTILINE)


def add_navigation(_app: Sphinx, name: str, source: list[str]) -> None:
    """Move each section of the index to a group of the sidebar. Keep contributors' pages out of the search."""
    if name == root_doc:
        source[0], *sections = source[0].split("\n## ")
        for section in sections:
            if entries := _list_pages(section):
                source[0] += _render_toctree([f":caption: {section.splitlines()[0]}", *entries])
    elif name == "README":  # the front page has the same title
        source[0] = source[0].replace("# weave\n", "# Overview\n", 1)
    elif name == "docs/reference/README":
        source[0] += _render_toctree(_list_pages(source[0]))
    elif name.startswith(("docs/dev/", "CONTRIBUTING")):
        source[0] = f"---\norphan: true\nnosearch: true\n---\n{source[0]}"


def _list_pages(text: str) -> list[str]:
    return [f"{title.replace('`', '')} <{page}>" for title, page in _LISTED_PAGE.findall(text)]


def _render_toctree(lines: list[str]) -> str:
    return "\n".join(["", "```{toctree}", ":hidden:", *lines, "```", ""])


def setup(app: Sphinx) -> None:
    """Register the hook that builds the navigation."""
    app.connect("source-read", add_navigation)
