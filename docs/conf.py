"""How Sphinx builds the pages of this folder: `make docs`."""

import sys
from importlib.metadata import version as version_of
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent / "_ext"))

extensions = [
    "sphinx.ext.autodoc",
    "sphinx_click",
    "sphinxcontrib.httpdomain",
    "licraft_reference",
    "code_references",
    "search_keywords",
]
autodoc_member_order = "bysource"
autodoc_preserve_defaults = True
autodoc_typehints = "none"
add_module_names = False
toc_object_entries_show_parents = "hide"

project = "licraft"
version = release = version_of("licraft")
copyright = "the licraft authors"

html_theme = "furo"
html_title = f"licraft {release}"
html_static_path = ["_static/code-references.css"]
html_css_files = ["code-references.css"]
html_search_scorer = str(Path(__file__).parent / "_ext/search_scorer.js")
html_copy_source = False
html_show_copyright = False
html_show_sphinx = False

# `literal` in single backquotes is a mistake in these pages: have it reported.
default_role = "any"
# Leave `--option` and quotes as they are typed: readers copy them.
smartquotes = False
# Index pages would repeat the tables of contents.
html_domain_indices = False
