"""A Sphinx extension that inserts generated reference text, and adapts help texts to HTML."""

import itertools
import re

import click
from docutils import nodes
from reference_text import GENERATORS
from sphinx.application import Sphinx
from sphinx.util.docutils import SphinxDirective

_COMMON_OPTIONS = re.compile(
    r"\.\. option:: --(server <URL>|connection |dir <POOL_DIR>|token |token-file |ca |json$)"
)
"""The options that `commands.rst` describes once for all commands."""


class Generated(SphinxDirective):
    """`.. generated:: NAME` inserts the text from one of the `GENERATORS`."""

    required_arguments = 1

    def run(self) -> list[nodes.Node]:
        """Parse the generated text, which may have sections."""
        text = "\n\n".join(GENERATORS[self.arguments[0]]())
        parsed = self.parse_text_to_nodes(text, allow_section_headings=True)
        for node in parsed:
            for section in node.findall(nodes.section):
                # sphinx-click titles a subcommand with its last word alone.
                if (name := "".join(section["names"][:1])).startswith("licraft "):
                    section[0] = nodes.title(text=name)
        return parsed


def _escape_asterisks(line: str) -> str:
    return re.sub(r"(`[^`]*`)|\*", lambda found: found[1] or r"\*", line)


def _format_description(app: Sphinx, context: click.Context, lines: list[str]) -> None:
    """Show a command's examples, which sphinx-click makes line blocks, as code."""
    result: list[str] = []
    for is_example, group in itertools.groupby(lines, lambda line: line.startswith("| ")):
        if is_example:
            result += ["", ".. code-block:: text", "", *(f"   {line[2:]}" for line in group)]
        else:
            result += map(_escape_asterisks, group)
    lines[:] = result


def _shorten_common_options(app: Sphinx, context: click.Context, lines: list[str]) -> None:
    """Name the common options that a command accepts, instead of describing them again."""
    result: list[str] = []
    common = []
    is_common = False
    for line in lines:
        if line.startswith(".. option::"):
            is_common = _COMMON_OPTIONS.match(line) is not None
            common += [f"`{line.split()[2]}`"] if is_common else []
        if not is_common:
            result.append(_escape_asterisks(line))
    if common:
        result += [f":ref:`Common options <common-options>`: {', '.join(common)}.", ""]
    lines[:] = result


def _omit(app: Sphinx, context: click.Context, lines: list[str]) -> None:
    """Leave out a list of arguments or variables, which the usage and the options already name."""
    lines.clear()


def setup(app: Sphinx) -> None:
    """Register the directive and the adaptations."""
    app.add_directive("generated", Generated)
    app.connect("sphinx-click-process-description", _format_description)
    app.connect("sphinx-click-process-options", _shorten_common_options)
    app.add_event("sphinx-click-process-envars")  # sphinx-click 6.2 emits it under this spelling.
    app.connect("sphinx-click-process-envars", _omit)
    app.connect("sphinx-click-process-arguments", _omit)
