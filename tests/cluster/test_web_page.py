#!/usr/bin/env python3
"""The cluster page in a real browser: what it shows of a healthy cluster, of a lost instance, and on a phone.

    cargo build --release -p basalt-server && python3 tests/clients/page.py [FOLDER_FOR_SCREENSHOTS]

Needs `chromium` on PATH (`apt-get install chromium`), and says so where it is missing. It fetches Playwright by itself.
"""

import os
import shutil
import sys

from cluster import Cluster
from fetch import PYTHON, VENV, pip

DESK, PHONE = {"width": 1280, "height": 800}, {"width": 360, "height": 740}
WAIT_MS = 20_000


def look(page, cluster, shots):
    from playwright.sync_api import expect

    def fits(name):
        for kind, size in (("desk", DESK), ("phone", PHONE)):
            page.set_viewport_size(size)
            width = page.evaluate("document.documentElement.scrollWidth")
            assert width <= size["width"], f"{name}: {width} pixels wide in a window of {size['width']}"
            if shots:
                page.screenshot(path=f"{shots}/{name}-{kind}.png", full_page=True)

    expect.set_options(timeout=WAIT_MS)
    shown, lost = cluster.nodes[0], cluster.nodes[5]
    origin, outside, errors = f"http://127.0.0.1:{shown.http}/", [], []
    page.on("request", lambda request: request.url.startswith((origin, "data:")) or outside.append(request.url))
    page.on("pageerror", errors.append)
    page.goto(origin)
    expect(page.locator("#summary")).to_contain_text("6 of 6 instances online · 2 replica sets")
    expect(page.locator(".set")).to_contain_text(["1,500 buckets"] * 2)
    expect(page.locator(".instance .tag")).to_have_text(["leader"] * 2)
    expect(page.get_by_text("2 of 2 online")).to_have_count(3)
    expect(page.locator("#attention")).to_have_text("Nothing needs attention.")
    fits("healthy")
    lost.kill()
    expect(page.locator(".instance.away")).to_have_count(1)
    expect(page.locator("#attention .risk").first).to_be_visible()
    assert page.title().startswith("⚠"), page.title()
    fits("one-lost")
    shown.kill()
    expect(page.locator("#attention")).to_contain_text("No response")
    assert not outside and not errors, (outside, errors)


def main():
    chromium = shutil.which("chromium")
    if not chromium:
        return print("SKIPPED: the cluster page, as there is no chromium")
    if sys.prefix != str(VENV):
        pip("install", "playwright>=1.50,<2")
        os.execv(PYTHON, [PYTHON, *sys.argv])
    from playwright.sync_api import sync_playwright

    quiet = ["--disable-background-networking", "--disable-component-update"]
    with Cluster(6, 3, centres=3) as cluster, sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium, args=quiet)
        look(browser.new_page(locale="en-US"), cluster, sys.argv[1] if sys.argv[1:] else None)
        browser.close()
    print("the cluster page shows what happens, at a desk and on a phone")


if __name__ == "__main__":
    main()
