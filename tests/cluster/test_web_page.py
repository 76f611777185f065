"""The cluster page in Chromium, at desktop and phone sizes, before and after nodes fail."""

import shutil

import pytest

from tests.harness import optional_dependencies
from tests.harness.cluster import Cluster

pytestmark = pytest.mark.needs("chromium")

DESKTOP, PHONE = {"width": 1280, "height": 800}, {"width": 360, "height": 740}
WAIT_MS = 20_000


@pytest.fixture
def cluster():
    with Cluster(6, 3, data_centers=3) as cluster:
        yield cluster


@pytest.fixture
def page():
    optional_dependencies.install("browser")
    from playwright.sync_api import sync_playwright

    offline = ["--disable-background-networking", "--disable-component-update"]
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=offline)
        yield browser.new_page(locale="en-US")
        browser.close()


def test_page_follows_the_cluster_state(page, cluster, pytestconfig):
    from playwright.sync_api import expect

    screenshots = pytestconfig.getoption("screenshots")

    def assert_fits(name):
        for kind, size in (("desktop", DESKTOP), ("phone", PHONE)):
            page.set_viewport_size(size)
            width = page.evaluate("document.documentElement.scrollWidth")
            assert width <= size["width"], f"{name} overflows the {kind} viewport"
            if screenshots:
                page.screenshot(path=f"{screenshots}/{name}-{kind}.png", full_page=True)

    expect.set_options(timeout=WAIT_MS)
    serving, lost = cluster.nodes[0], cluster.nodes[5]
    origin, external_requests, errors = f"http://127.0.0.1:{serving.http}/", [], []
    page.on(
        "request",
        lambda request: (
            request.url.startswith((origin, "data:")) or external_requests.append(request.url)
        ),
    )
    page.on("pageerror", errors.append)
    page.goto(origin)
    expect(page.locator("#summary")).to_contain_text("6 of 6 instances online · 2 replica sets")
    expect(page.locator(".set")).to_contain_text(["1,500 buckets"] * 2)
    expect(page.locator(".instance .tag")).to_have_text(["leader"] * 2)
    expect(page.get_by_text("2 of 2 online")).to_have_count(3)
    expect(page.locator("#attention")).to_have_text("Nothing needs attention.")
    serving.admin('SELECT pg_sleep(0.5) AS "<b>bold</b>";')
    expect(page.locator("td code", has_text='pg_sleep($1) AS "<b>bold</b>"')).to_be_visible()
    assert_fits("healthy")
    lost.kill()
    expect(page.locator(".instance.away")).to_have_count(1)
    expect(page.locator("#attention .risk").first).to_be_visible()
    assert page.title().startswith("⚠"), page.title()
    assert_fits("one-lost")
    serving.kill()
    expect(page.locator("#attention")).to_contain_text("No response")
    assert not external_requests and not errors, (external_requests, errors)
