"""Takes the README's screenshot of the cluster page, while `basalt demo --workload bank` loses a
data center, gets it back and gains a replica set. It needs Chromium, and takes two minutes:

    cargo build --release -p basalt-server
    tests/python -m tests.docs.screenshot

$BASALT selects another server binary. Use an idle machine, because the charts show real timings.
"""

import argparse
import time

from tests.harness.demo import Demo, browser_page
from tests.harness.paths import ROOT

WIDTH = 1280
# Each command of the demo's shell, and the seconds for which the page then records.
STEPS = [("", 20), (r"\kill dc1", 25), (r"\start dc1", 20), (r"\add", 30)]


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rate", default="1000", help="transfers per second")
    parser.add_argument("--scheme", choices=["light", "dark"], default="light")
    parser.add_argument("--output", default=ROOT / "docs/images/cluster-page.png")
    arguments = parser.parse_args()
    options = {
        "viewport": {"width": WIDTH, "height": 800},
        "device_scale_factor": 1.5,
        "color_scheme": arguments.scheme,
    }
    with (
        browser_page(**options) as page,
        Demo("--workload", "bank", "--rate", arguments.rate) as demo,
    ):
        page.goto(demo.page)
        for command, seconds in STEPS:
            print(demo.enter(command), end="")
            time.sleep(seconds)
        report = demo.enter(r"\bank")
        print(report, end="")
        if "All checks passed" not in report:
            raise SystemExit("the screenshot was not taken")
        tiers = page.locator("#tiers").bounding_box()
        area = {"x": 0, "y": 0, "width": WIDTH, "height": tiers["y"] + tiers["height"] + 14}
        page.screenshot(path=arguments.output, full_page=True, clip=area)


if __name__ == "__main__":
    main()
