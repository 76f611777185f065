"""The benchmark tables and the chart agree with the recorded results."""

import re
import xml.etree.ElementTree

import pytest

from tests.bench import pages, report
from tests.bench.results import Table
from tests.docs.test_links import documents
from tests.harness.paths import ROOT


@pytest.mark.parametrize("path", [*pages.PAGES, pages.CHART])
def test_file_agrees_with_the_results(path):
    expected = pages.render(pages.recorded())[path]
    assert (ROOT / path).read_text() == expected, "run: tests/python -m tests.bench.report --render"


def test_every_section_has_one_table():
    page = (ROOT / "docs/reference/benchmarks.md").read_text()
    assert sorted(name for _, name, _ in pages.BLOCK.findall(page)) == sorted(report.SECTIONS)
    assert set(pages.recorded()) <= set(report.SECTIONS)


def test_default_sections_cover_the_chart():
    assert {section for _, section, _ in pages.PANELS} <= set(report.DEFAULT)


def test_table_has_medians_and_the_median_of_the_ratios():
    table = Table("Workload")
    table.compare("Read", "µs", {"Basalt": [1, 2, 9], "PostgreSQL": [4, 2, 10]})
    table.compare("Rate", "", {"Basalt": [12345], "PostgreSQL": [1000], "Redis": [99.99]})
    assert table.markdown().splitlines() == [
        "| Workload | Basalt | PostgreSQL | Redis | Ratio |",
        "|---|--:|--:|--:|--:|",
        "| Read | 2 µs | 4 µs | | 0.90 |",
        "| Rate | 12,300 | 1,000 | 100 | 12.3 |",
    ]


def test_bars_are_proportional():
    row = {"unit": "s", "values": {"Basalt": 1.0, "PostgreSQL": 5.0, "Ratio": 0.2}}
    rows = {name: row for _, _, name in pages.PANELS}
    image = xml.etree.ElementTree.fromstring(pages.chart({"bulk": {"table": {"rows": rows}}}))
    _, *bars = image.findall("{*}rect")
    assert [float(bar.get("width")) for bar in bars] == [pages.BAR_WIDTH / 5, pages.BAR_WIDTH] * 3


def test_no_page_cites_a_commit():
    commit = re.compile(r"`[0-9a-f]{7,40}`|\b[Cc]ommit [0-9a-f]{7,40}\b")
    assert [name for name in documents() if commit.search((ROOT / name).read_text())] == []
