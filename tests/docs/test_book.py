"""The documentation builds as a book, in which the links, the search and the diagrams work."""

import html
import re
import shutil
import tarfile
import urllib.parse

import pytest

from tests.harness import optional_dependencies
from tests.harness.paths import ROOT
from tests.harness.process import run

pytestmark = [pytest.mark.optional, pytest.mark.needs("mdbook")]

SOURCE_URL = "https://example.com/basalt"


@pytest.fixture(scope="module")
def book(tmp_path_factory):
    directory = tmp_path_factory.mktemp("parent") / "book"
    environment = {"BASALT_SOURCE_URL": SOURCE_URL, "MDBOOK_LOG": "warn"}
    with (directory.parent / "log").open("w+") as log:
        run("mdbook", "build", ROOT / "docs", "--dest-dir", directory, env=environment, stderr=log)
        log.seek(0)
        assert log.read() == ""
    return directory


@pytest.fixture(scope="module")
def browser():
    optional_dependencies.install("browser")
    from playwright.sync_api import sync_playwright

    offline = ["--disable-background-networking", "--disable-component-update"]
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=offline)
        yield browser
        browser.close()


def is_alive(link, page, book):
    """Returns whether `link` leads to a file of the book or the repository, or to another site."""
    if link.startswith(f"{SOURCE_URL}/"):
        return (ROOT / link.removeprefix(f"{SOURCE_URL}/").partition("#")[0]).exists()
    address = urllib.parse.urlsplit(link)
    if address.scheme:
        return True
    target = (page.parent / address.path).resolve() if address.path else page
    if not target.is_relative_to(book) or not target.is_file():
        return False
    return not address.fragment or f'id="{address.fragment}"' in target.read_text()


def test_links_resolve(book):
    links = [
        (page, html.unescape(link))
        for page in book.rglob("*.html")
        if page.name != "404.html"  # Its links are relative to the root of a web server.
        for link in re.findall(
            r'<(?:a|img|script|link) [^>]*?(?:href|src)="([^"]+)"', page.read_text()
        )
    ]
    assert (book / "index.html", "sql/transactions.html#guarantees") in links
    assert (book / "internals/crates.html", f"{SOURCE_URL}/core/base/src/lib.rs") in links
    assert [(page, link) for page, link in links if not is_alive(link, page, book)] == []


@pytest.mark.needs("chromium")
@pytest.mark.parametrize(
    ("words", "chapter"),
    [
        ("loss of quorum", "operating/failures.html"),
        ("group_concat", "migrating/picodata.html"),
        ("incompatible changes", "CHANGELOG.html"),
    ],
)
def test_search_leads_to_the_page(book, browser, words, chapter):
    page = browser.new_page()
    page.goto((book / "sql/transactions.html").as_uri())
    page.keyboard.press("s")
    page.get_by_role("searchbox").press_sequentially(words)
    page.locator(f"#mdbook-searchresults a[href*='{chapter}']").first.click()
    page.wait_for_url(f"{(book / chapter).as_uri()}*")
    assert words in page.locator("main").inner_text().lower()


@pytest.mark.needs("chromium", "npm")
def test_diagrams_are_drawn(book, browser, tmp_path):
    from playwright.sync_api import expect

    script = (ROOT / "docs/book/diagrams.js").read_text()
    url, package, path = re.search(r'"(https://\S+/(mermaid@[\d.]+)/(\S+))"', script).groups()
    archive = run("npm", "pack", "--silent", package, cwd=tmp_path).strip()
    with tarfile.open(tmp_path / archive) as files:
        library = files.extractfile(f"package/{path}").read()
    page = browser.new_page()
    headers = {"Access-Control-Allow-Origin": "*", "Content-Type": "text/javascript"}
    page.route(url, lambda route: route.fulfill(body=library, headers=headers))
    counts = {of: of.read_text().count("language-mermaid") for of in book.rglob("*.html")}
    assert any(counts.values())
    for chapter in filter(counts.get, counts):
        page.goto(chapter.as_uri())
        drawn = page.locator(".diagram svg[aria-roledescription]:not([aria-roledescription=error])")
        expect(drawn).to_have_count(counts[chapter], timeout=60_000)
