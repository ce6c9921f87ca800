"""Render the JSON results of the comparison benchmark as text and as a self-contained HTML page."""

import statistics
from collections.abc import Callable, Iterator, Mapping, Sequence
from html import escape
from typing import Any

from benchmarks.support.comparison_setups import BASELINE
from benchmarks.support.controls import compare, control_name
from benchmarks.support.reporting import format_table

type Document = dict[str, Any]
_WIDTH = 860
_LEFT = 210
_RIGHT = 110
_ROW = 26

_FAIRNESS_HEADINGS = ["setup", "version", "servers", "a seat is", "advantages", "disadvantages"]

_RATIOS = "Ratios are to licraft, with the most clients. Above 1, the other system is faster."

_STYLE = """
:root { color-scheme: light dark; --ink: #1d2430; --quiet: #667080; --bar: #b7c0cc;
  --own: #2f6fde; --line: #8884 }
@media (prefers-color-scheme: dark) { :root { --ink: #e4e8ee; --quiet: #98a2b0; --bar: #55606e;
  --own: #6d9ff2 } }
body { font: 16px/1.5 system-ui, sans-serif; color: var(--ink); margin: 2rem auto; max-width: 60rem;
  padding: 0 1rem }
h1 { font-size: 1.6rem } h2 { font-size: 1.3rem; margin: 3rem 0 .3rem }
h3 { font-size: 1rem; margin: 1.6rem 0 .3rem }
p { margin: .3rem 0 .8rem; max-width: 46rem } .quiet, caption { color: var(--quiet) }
svg { width: 100%; height: auto; font-size: 13px } text { fill: var(--ink) }
text.quiet { fill: var(--quiet) } rect { fill: var(--bar) } .own { fill: var(--own) }
path { stroke: var(--ink); stroke-width: 1.5; fill: none }
.scroll { overflow-x: auto } table { border-collapse: collapse; font-size: .9rem }
th, td { text-align: left; vertical-align: top; padding: .3rem .8rem .3rem 0;
  border-bottom: 1px solid var(--line) }
td.number, th.number { text-align: right; font-variant-numeric: tabular-nums; white-space: nowrap }
"""


def render_report(document: Document) -> str:
    """Return the complete HTML report."""
    title = "licraft compared with other systems"
    runs = max(run["run"] for run in document["tables"][0]["runs"])
    parts = [
        f"<h1>{title}</h1>",
        "<p>In one cycle, a client checks out a seat if one is free and checks it in "
        "immediately. Each client has its own connection. All servers of a system share one "
        "core. The clients, the same Go program for every system, run on another core.</p>",
        f"<p class=quiet>{escape(document['date'])}. {escape(document['machine_line'])}. Medians "
        f"of {runs} runs of {document['seconds']:g} s, alternating between the systems. "
        "Thin lines span the lowest to the highest run.</p>",
        *_missing_systems_note(document),
    ]
    for table in document["tables"]:
        parts += _render_section(table, document["versions"])
    body = "\n".join(parts)
    return (
        '<!doctype html>\n<html lang="en"><head><meta charset="utf-8">'
        '<meta name="viewport" content="width=device-width, initial-scale=1">'
        f"<title>{title}</title><style>{_STYLE}</style></head>\n<body>\n{body}\n</body></html>\n"
    )


def format_summary(table: Document) -> str:
    """Return one table of results as text, in the form in which the documentation has it."""
    connections = _connection_counts(table)
    heads = ["Setup", "Servers", *(f"{_clients(n)}, cycles/s" for n in connections), "CPU µs"]
    heads += ["Rate ratio", "CPU ratio"]
    rows = []
    for setup in table["setups"]:
        found = [_metric_getter(table, setup["name"], number) for number in connections]
        rates = [each("per_s") for each in found]
        rows.append(
            [setup["name"], str(setup["servers"])]
            + [f"{statistics.median(r):,.0f} ({min(r):,.0f} to {max(r):,.0f})" for r in rates]
            + [f"{statistics.median(found[-1]('server_us')):,.0f}"]
            + _format_ratios(table, setup["name"])
        )
    denied, errors = (sum(run[name] for run in table["runs"]) for name in ("refused", "errors"))
    busy = max(run["client_busy"] for run in table["runs"])
    return (
        f"{table['title']}. {table['about']}\n\n{format_table(heads, rows)}\n\n"
        f"{_RATIOS}\n"
        f"Denied: {denied:,}. Errors: {errors:,}. The clients used at most {busy:.0%} of a core."
    )


def _format_ratios(table: Document, setup: str) -> list[str]:
    """Return a setup's cycles per second and per CPU second, relative to licraft's."""
    if setup == BASELINE:
        return ["", ""]
    most = _connection_counts(table)[-1]
    names = (setup, BASELINE, control_name(BASELINE))
    found = {name: _metric_getter(table, name, most) for name in names}
    rates = {name: get("per_s") for name, get in found.items()}
    per_cpu = {name: [1 / us for us in get("server_us")] for name, get in found.items()}
    return [str(compare(samples, setup, BASELINE)) for samples in (rates, per_cpu)]


def result_rows(table: Document) -> list[list[str]]:
    """Return all results of one table as rows, starting with the header row."""
    heads = ["setup", "servers", "clients", "cycles/s", "lowest", "highest", "p50 ms", "p99 ms"]
    lines = [[*heads, "server µs", "clients busy", "denied", "errors"]]
    for setup in table["setups"]:
        for number in _connection_counts(table):
            found = _metric_getter(table, setup["name"], number)
            rates = found("per_s")
            numbers = [statistics.median(rates), min(rates), max(rates)]
            lines.append(
                [setup["name"], str(setup["servers"]), str(number)]
                + [f"{value:,.0f}" for value in numbers]
                + [f"{statistics.median(found(name)):.2f}" for name in ("p50_ms", "p99_ms")]
                + [f"{statistics.median(found('server_us')):,.0f}"]
                + [f"{max(found('client_busy')):.0%}"]
                + [f"{sum(found(name)):,.0f}" for name in ("refused", "errors")]
            )
    return lines


def _render_section(table: Document, versions: Mapping[str, str]) -> Iterator[str]:
    connections = _connection_counts(table)
    yield f"<h2>{escape(table['title'])}</h2><p>{escape(table['about'])}</p>"
    ratios = [[each["name"], *_format_ratios(table, each["name"])] for each in table["setups"]]
    yield f"<p>{_RATIOS}</p>"
    yield _render_table([["setup", "rate ratio", "CPU ratio"], *ratios], 2)
    for number in connections:
        yield f"<h3>Cycles per second, {_clients(number)}</h3>"
        yield _render_bar_chart(table, number, "per_s", lambda value: f"{value:,.0f}")
    yield f"<h3>CPU time of all servers per cycle, {_clients(connections[-1])}</h3>"
    yield "<p>Lower is better. This is less sensitive to other load than the rates above.</p>"
    yield _render_bar_chart(table, connections[-1], "server_us", lambda value: f"{value:,.0f} µs")
    yield "<h3>Fairness of the comparison</h3>"
    yield _render_table([_FAIRNESS_HEADINGS, *_fairness_rows(table, versions)], 0)
    yield (
        "<h3>All results</h3>"
        "<p>Latencies are for checkouts. <i>Server µs</i> is the CPU time of all servers per "
        "cycle. <i>Clients busy</i> is the peak utilization of the clients' core; near 100%, the "
        "clients would be the bottleneck.</p>"
    )
    yield _render_table(result_rows(table), 2)


def _connection_counts(table: Document) -> list[int]:
    return sorted({run["connections"] for run in table["runs"]})


def _clients(count: int) -> str:
    return "1 client" if count == 1 else f"{count} clients"


def _metric_getter(table: Document, setup: str, connections: int) -> Callable[[str], list[float]]:
    runs = [r for r in table["runs"] if (r["name"], r["connections"]) == (setup, connections)]
    return lambda name: [run[name] for run in runs]


def _fairness_rows(table: Document, versions: Mapping[str, str]) -> Iterator[list[str]]:
    for setup in table["setups"]:
        texts = (setup[name] for name in ("seat", "favored", "hindered"))
        yield [setup["name"], versions[setup["system"]], str(setup["servers"]), *texts]


def _missing_systems_note(document: Document) -> Iterator[str]:
    if document["left_out"]:
        yield f"<p>Not installed here: {escape(', '.join(document['left_out']))}.</p>"


def _render_bar_chart(
    table: Document, connections: int, name: str, words: Callable[[float], str]
) -> str:
    """Render an SVG chart with a bar for each setup's median and a line for the range of its
    runs.
    """
    found = {
        w["name"]: _metric_getter(table, w["name"], connections)(name) for w in table["setups"]
    }
    most = max(max(values) for values in found.values()) or 1.0
    scale = (_WIDTH - _LEFT - _RIGHT) / most
    parts = []
    for number, (way, values) in enumerate(found.items()):
        y = number * _ROW + 4
        low, median, high = (f(values) for f in (min, statistics.median, max))
        own = ' class="own"' if way.startswith("licraft") else ""
        parts.append(
            f'<text x="{_LEFT - 10}" y="{y + 13}" text-anchor="end">{escape(way)}</text>'
            f'<rect{own} x="{_LEFT}" y="{y}" width="{median * scale:.1f}" height="18"/>'
            f'<path d="M{_LEFT + low * scale:.1f} {y + 9}H{_LEFT + high * scale:.1f}"/>'
            f'<text x="{_LEFT + high * scale + 8:.1f}" y="{y + 13}">{escape(words(median))}</text>'
        )
    height = len(found) * _ROW + 4
    return f'<svg viewBox="0 0 {_WIDTH} {height}" role="img">{"".join(parts)}</svg>'


def _render_table(lines: Sequence[Sequence[str]], numbers_from: int) -> str:
    """Render an HTML table. Columns from number `numbers_from` on are numeric; 0 means none are."""
    text = []
    for number, line in enumerate(lines):
        tag = "td" if number else "th"
        cells = [
            f"<{tag}{' class=number' if numbers_from and place >= numbers_from - 1 else ''}>"
            f"{escape(cell)}</{tag}>"
            for place, cell in enumerate(line)
        ]
        text.append(f"<tr>{''.join(cells)}</tr>")
    return f'<div class="scroll"><table>{"".join(text)}</table></div>'
