"""Give search the words that readers type, as keywords of each page that has index entries.

Sphinx lists a page only if it contains every word of the query, and finds an index entry only if
that contains the whole query, letter for letter. Keywords match in any order and any form.
"""

import re

from docutils import nodes
from sphinx import addnodes
from sphinx.application import Sphinx

FILLERS = (
    "add allow automatically can change check configure create current enable find get give go "
    "keep know let list make many much need new now one put see set setup show use view want "
    "without work"
)
"""Words that say little in a query, and must not rule out a page."""
SYNONYMS = {
    "application": "app program software product tool",
    "client": "computer desktop machine pc workstation",
    "crash": "dead die killed",
    "remove": "delete",
    "seat": "license licence",
    "server": "host node",
    "user": "colleague employee engineer people person someone",
}
"""A page that has the manual's word is also found by the others."""


def add_keywords(app: Sphinx, doctree: nodes.document) -> None:
    """Add a `meta` element with the words of the page's `index` directives, and their like."""
    written = (node for node in doctree.findall(addnodes.index) if node.get("inline") is False)
    if entries := [entry[1] for node in written for entry in node["entries"]]:
        text = doctree.astext().lower()
        synonyms = [others for word, others in SYNONYMS.items() if word in text]
        words = re.findall(r"\w+", " ".join([*entries, *synonyms, FILLERS]).lower())
        doctree.append(nodes.meta(name="keywords", content=", ".join(dict.fromkeys(words))))


def setup(app: Sphinx) -> dict[str, bool]:
    """Register the extension."""
    app.connect("doctree-read", add_keywords)
    return {"parallel_read_safe": True}
