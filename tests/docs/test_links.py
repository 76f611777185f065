"""Every relative link in the Markdown files points to an existing file and heading."""

import re
import subprocess

import pytest

from tests.harness.paths import ROOT

CODE = re.compile(r"^ *```.*?^ *```|`[^`\n]*`", re.S | re.M)
LINK = re.compile(r"\]\(([^)\s]+)\)|^\[[^\]]+\]: (\S+)", re.M)


def documents():
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "*.md"]
    return subprocess.check_output(command, cwd=ROOT, text=True).split()


def anchors(path):
    """Returns the fragment identifiers that GitHub derives from the headings of a file."""
    headings = re.findall(r"^#+ (.*)", path.read_text(), re.M)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def broken_links(path):
    broken = []
    for match in LINK.finditer(CODE.sub("", path.read_text())):
        link = match[1] or match[2]
        if re.match(r"[a-z]+:", link):
            continue
        name, _, anchor = link.partition("#")
        target = path.parent / name if name else path
        if not target.exists() or anchor and anchor not in anchors(target):
            broken.append(link)
    return broken


@pytest.mark.parametrize("document", documents())
def test_links_resolve(document):
    assert broken_links(ROOT / document) == []


def test_missing_file_and_heading_are_reported(tmp_path):
    page = tmp_path / "page.md"
    page.write_text("# The `top`\n[a](#the-top) [b](page.md#end) [c](gone.md) `[d](code.md)`\n")
    assert broken_links(page) == ["page.md#end", "gone.md"]


def test_summary_lists_every_page():
    summary = (ROOT / "docs/SUMMARY.md").read_text()
    paths = (ROOT / "docs").rglob("*.md")
    pages = {str(path.relative_to(ROOT / "docs")) for path in paths} - {"SUMMARY.md"}
    assert {page for page in pages if f"]({page})" not in summary} == set()
