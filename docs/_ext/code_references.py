"""Folds the code and tests below each rule in the HTML, where they would crowd out the rules."""

from docutils import nodes
from sphinx.application import Sphinx


def fold_code_references(_app: Sphinx, doctree: nodes.document, _docname: str) -> None:
    """Put each line block that begins with a literal into a `details` element."""
    for block in list(doctree.findall(nodes.line_block)):
        if not isinstance(block.next_node(nodes.line).next_node(), nodes.literal):
            continue
        for literal in list(block.findall(nodes.literal)):
            # Separate literals let a long line wrap between the file and the name.
            path, separator, name = literal.astext().partition("::")
            if name:
                literal.replace_self(
                    [nodes.literal(text=path + separator), nodes.literal(text=name)]
                )
        start = '<details class="code-references"><summary>Code and tests</summary>'
        position = block.parent.index(block)
        block.parent.insert(position + 1, nodes.raw(text="</details>", format="html"))
        block.parent.insert(position, nodes.raw(text=start, format="html"))


def setup(app: Sphinx) -> dict[str, bool]:
    """Register the extension."""
    app.connect("doctree-resolved", fold_code_references)
    return {"parallel_read_safe": True}
