"""Renders the recorded results as the tables of the documentation and as its chart.

A page has each table between two markers, of which the first names a section of report.py:

    <!-- benchmark: bulk -->
    <!-- end of benchmark -->
"""

import html
import json
import re
import textwrap

from tests.bench.results import RATIO, Table, format_cell
from tests.harness.paths import ROOT

RESULTS = "tests/bench/results.json"
PAGES = ["README.md", "docs/reference/benchmarks.md"]
CHART = "docs/images/benchmarks.svg"
BLOCK = re.compile(r"(<!-- benchmark: ([\w-]+) -->\n).*?(<!-- end of benchmark -->)", re.S)

# The block "summary" has these rows of the section "throughput".
SUMMARY = [
    "Point reads per second, 64 clients",
    "Durable updates per second, 64 clients",
    "TPC-B transactions per second, 32 clients",
]
# The title, section and row of each panel of the chart. In all of them, lower is better.
PANELS = [
    ("CPU per point read", "throughput", "Server CPU per point read"),
    ("CPU per durable update", "throughput", "Server CPU per durable update"),
    ("CPU per TPC-B transaction", "throughput", "Server CPU per TPC-B transaction"),
    ("Grouping a table", "scans", "Four aggregates in 100 groups"),
    ("Joining two tables", "scans", "Join with a second table"),
    ("Space per row", "scans", "Space per row of 108 bytes"),
    ("Updating all rows", "bulk", "`UPDATE` of all rows"),
    ("Loading with COPY", "bulk", "`COPY FROM`"),
    ("Loading with pgbench -i", "bulk", "`pgbench -i`"),
]
# The layout of the chart, in pixels.
COLUMNS, MARGIN, PANEL_WIDTH, LABEL_WIDTH, BAR_WIDTH, LINE = 3, 16, 290, 104, 106, 20
STYLE = """text { font: 13px sans-serif; fill: #24292f } .title { font-weight: bold }
rect { fill: #b6bec8 } .basalt { fill: #c2410c } .page { fill: #fff }"""


def recorded():
    """Returns the "conditions" and the "table" of each section that has been measured."""
    return json.loads((ROOT / RESULTS).read_text())


def figures(row):
    return {column: value for column, value in row["values"].items() if column != RATIO}


def block(results, name):
    """Returns the Markdown between the markers of a section."""
    section = "throughput" if name == "summary" else name
    if section not in results:
        return f"*The section `{section}` has not been measured on this release.*"
    table = Table(**results[section]["table"])
    if name == "summary":
        rows = {row: table.rows[row] | {"values": figures(table.rows[row])} for row in SUMMARY}
        table = Table(table.heading, rows=rows)
    caption = f"{table.note} {results[section]['conditions']}".strip()
    return f"{table.markdown()}\n\n{textwrap.fill(caption, 100, break_on_hyphens=False)}"


def text(x, y, content, kind="label"):
    return f'<text x="{x:.0f}" y="{y}" class="{kind}">{html.escape(content)}</text>'


def panel(x, y, title, unit, lengths):
    """Yields the SVG elements of one bar per system, on a linear scale that starts at zero."""
    yield text(x, y, title, "title")
    longest = max(lengths.values())
    for line, (system, value) in enumerate(lengths.items(), 1):
        left, base = x + LABEL_WIDTH, y + line * LINE
        width = BAR_WIDTH * value / longest if value > 0 else 0
        yield text(x, base, system)
        place = f'x="{left}" y="{base - 12}" width="{width:.1f}" height="14"'
        yield f'<rect {place} class="{system.lower()}"/>'
        yield text(left + width + 5, base, format_cell(value, unit, system))


def chart(results):
    """Returns an SVG image with the panels of the sections that have been measured."""
    rows = {
        title: results[section]["table"]["rows"][row]
        for title, section, row in PANELS
        if section in results
    }
    panels = [(title, row["unit"], figures(row)) for title, row in rows.items()]
    elements, y = [], MARGIN + LINE
    for first in range(0, len(panels), COLUMNS):
        band = panels[first : first + COLUMNS]
        for column, content in enumerate(band):
            elements += panel(MARGIN + column * PANEL_WIDTH, y, *content)
        y += LINE * (2 + max(len(lengths) for _, _, lengths in band))
    caption = "Shorter bars are better." if panels else "This release has not been measured."
    width, height = 2 * MARGIN + COLUMNS * PANEL_WIDTH, y + MARGIN
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
        f'viewBox="0 0 {width} {height}" role="img">',
        "<title>Basalt beside other databases</title>",
        f"<style>{STYLE}</style>",
        # An opaque background keeps the text readable on a dark page.
        f'<rect width="{width}" height="{height}" rx="6" class="page"/>',
        *elements,
        text(MARGIN, y, caption),
        "</svg>",
    ]
    return "\n".join(lines) + "\n"


def render(results):
    """Returns the contents of the pages and of the chart, by their paths in the repository."""

    def replace(match):
        return f"{match[1]}\n{block(results, match[2])}\n\n{match[3]}"

    files = {page: BLOCK.sub(replace, (ROOT / page).read_text()) for page in PAGES}
    return files | {CHART: chart(results)}
