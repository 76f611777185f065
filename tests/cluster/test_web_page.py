"""The cluster page in Chromium, at desktop and phone sizes, before and after instances fail."""

import contextlib
import re

import psycopg
import pytest

from tests.harness.cluster import Cluster
from tests.harness.demo import Demo, browser_page

pytestmark = [pytest.mark.optional, pytest.mark.needs("chromium")]

DESKTOP, PHONE = {"width": 1280, "height": 800}, {"width": 360, "height": 740}
WAIT_MS = 60_000


@pytest.fixture
def cluster():
    with Cluster(6, 3, data_centers=3) as cluster:
        yield cluster


@pytest.fixture
def page():
    with browser_page() as page:
        yield page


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
    origins = [f"http://127.0.0.1:{node.http}/" for node in cluster.nodes]
    external_requests, errors = [], []
    page.on(
        "request",
        lambda request: (
            request.url.startswith((*origins, "data:")) or external_requests.append(request.url)
        ),
    )
    page.on("pageerror", errors.append)
    page.goto(origins[0])
    expect(page.locator("#summary")).to_contain_text("6 of 6 instances online · 2 replica sets")
    expect(page.locator(".set")).to_contain_text(["1,500 buckets"] * 2)
    expect(page.locator(".instance .tag")).to_have_text(["leader"] * 2)
    expect(page.get_by_text("2 of 2 online")).to_have_count(3)
    expect(page.locator("#attention")).to_have_text("Nothing needs attention.")
    serving.admin('SELECT pg_sleep(0.5) AS "<b>bold</b>";')
    expect(page.locator("td code", has_text='pg_sleep($1) AS "<b>bold</b>"')).to_be_visible()
    assert_fits("healthy")
    focused = page.get_by_role("link", name="default_1_1")
    focused.focus()
    lost.kill()
    expect(page.locator(".instance.away")).to_have_count(1)
    expect(page.locator("#attention .risk").first).to_be_visible()
    assert page.title().startswith("⚠"), page.title()
    assert_fits("one-lost")
    expect(focused).to_be_focused()
    serving.kill()
    expect(page.locator("#attention")).to_contain_text("so this page reads from")
    for node in cluster.nodes[1:5]:
        node.kill()
    expect(page.locator("#attention")).to_contain_text("No response")
    assert not external_requests and not errors, (external_requests, errors)


def test_page_shows_the_loss_of_a_majority(page):
    from playwright.sync_api import expect

    expect.set_options(timeout=WAIT_MS)
    with Cluster(3) as cluster:
        cluster.nodes[0].admin("CREATE TABLE t (a int PRIMARY KEY); INSERT INTO t VALUES (1);")
        page.goto(f"http://127.0.0.1:{cluster.nodes[0].http}/")
        expect(page.locator("#summary")).to_contain_text("3 of 3 instances online")
        for node in cluster.nodes[1:]:
            node.kill()
        expect(page.locator("#attention")).to_contain_text("the ring has no leader")
        expect(page.locator("#summary")).to_contain_text("1 of 3 instances online")
        expect(page.locator(".summary .row", has_text="Memory")).to_contain_text("unknown")
        expect(page.locator("tr", has_text="home on")).to_contain_text("unknown")


def test_page_shows_every_replica_set_that_is_out_of_quorum(page):
    from playwright.sync_api import expect

    expect.set_options(timeout=WAIT_MS)
    with Cluster(9, 3, data_centers=3) as cluster:
        cluster.wait_balanced()
        cluster.nodes[0].admin("CREATE TABLE t AS SELECT generate_series(1, 1000) AS id;")
        page.goto(f"http://127.0.0.1:{cluster.nodes[0].http}/")
        rows = page.locator("tr", has_text="sharded by")
        expect(rows).to_contain_text("1,000")
        for node in cluster.nodes:
            if node.domain != "dc1":
                node.kill()
        outages = page.locator(
            "#attention .outage", has_text="1000 buckets are unavailable without"
        )
        expect(outages).to_have_count(3)
        expect(page.locator(".set .legend")).to_have_text(["no leader"] * 3)
        expect(page.locator(".instance .tag")).to_have_text(["unreachable"] * 6)
        expect(page.locator("#summary")).to_contain_text("3 of 9 instances online")
        expect(rows).to_contain_text("unknown")
        expect(page.locator("#attention")).not_to_contain_text("`")
        status = cluster.command("status")
        assert len(re.findall(r"unavailable +- +1/3", status)) == 3, status


def test_page_names_the_head_of_a_queue_of_sessions(page):
    from playwright.sync_api import expect

    expect.set_options(timeout=WAIT_MS)
    with Cluster(1) as cluster, contextlib.ExitStack() as sessions:
        node = cluster.nodes[0]

        def begin(statement, **options):
            session = sessions.enter_context(
                contextlib.closing(psycopg.connect(node.url(), **options))
            )
            session.pgconn.send_query(f"BEGIN; {statement}".encode())
            return session

        node.admin("CREATE TABLE t AS SELECT 1 AS id, 'a' AS v; GRANT ALL ON t TO PUBLIC;")
        update = "UPDATE t SET v = 'secret' WHERE id = 1"
        for _ in range(25):
            begin("SELECT 1")
        holder = begin(update, application_name="<b>billing</b>")
        holder.pgconn.get_result()
        for _ in range(3):
            begin(update)
        page.goto(f"http://127.0.0.1:{node.http}/")
        alert = page.locator("#attention li", has_text="pg_terminate_backend")
        expect(alert).to_have_count(1)
        expect(alert).to_contain_text('application "<b>billing</b>" has blocked 3 other session(s)')
        terminate = f"SELECT pg_terminate_backend({holder.info.backend_pid})"
        expect(alert.locator("code")).to_have_text([terminate, re.compile(r"SET v = \$1 WHERE")])
        expect(page.locator("tr", has_text="3 sessions")).to_contain_text(
            str(holder.info.backend_pid)
        )
        assert "secret" not in page.content()


def test_page_plots_a_failover_and_bucket_moves_of_the_bank_demo(page):
    from playwright.sync_api import expect

    expect.set_options(timeout=WAIT_MS)
    errors = []
    page.on("pageerror", errors.append)
    with Demo("--workload", "bank", "--rate", "100") as demo:
        demo.enter("ALTER SYSTEM SET governor_balance_leaders_period = 0;")
        page.goto(demo.page)
        # The page of a leader is opened, so that the crash also affects the page's own instance.
        leader = page.locator(".instance", has_text="leader").first
        data_center = re.search(r"dc\d", leader.inner_text())[0]
        page.goto(leader.get_by_role("link").get_attribute("href"))
        events, not_zero = page.locator("#events"), re.compile("^[1-9]")
        expect(page.locator("#throughput .figure")).to_have_text(not_zero)
        expect(page.locator("#throughput .legend")).to_have_text("dc1dc2dc3")
        expect(page.locator("#latency .figure")).to_have_text(re.compile(r"\d [µm]?s$"))
        demo.enter(rf"\kill {data_center}")
        expect(events).to_contain_text(f"Lost data center {data_center}")
        expect(events).to_contain_text("New leader")
        demo.enter(rf"\start {data_center}")
        expect(events).to_contain_text("Recovered")
        expect(page.locator("#attention")).not_to_contain_text("does not respond")
        demo.enter(r"\add")
        expect(page.locator("#buckets .figure")).to_have_text(not_zero)
        expect(events).to_contain_text(re.compile(r"Moved [\d,]+ buckets to default_3"))
        assert "All checks passed" in demo.enter(r"\bank")
    assert not errors


# Feeds a history with one response per second from two instances, whose periods do not coincide.
# The second one stops after 40 s and restarts after 60 s.
STEADY_LOAD = """() => {
  const history = new ClusterHistory();
  const report = (seconds, rate, us) => {
    const fill = value => Array(Math.floor(seconds / 5)).fill(value);
    return { statements: fill(5 * rate), mean_us: fill(us), p99_us: fill(2 * us) };
  };
  const instances = [1, 2].map(id => ({ id, name: `i${id}`, current_state: "Online" }));
  const tiers = [{ bucket_count: 1, replicasets: [{ name: "set", buckets: 1, instances }] }];
  for (let now = 12; now <= 90; now++) {
    const load = { 1: report(now, 100, 1000) };
    if (now < 40 || now > 60) load[2] = report(now < 40 ? now - 2 : now - 61, 300, 5000);
    history.add({ uuid: "a", tiers, activity: { load_seconds: 5, load } }, now - 0.1, now);
  }
  const { times, rates, meanUs, p99Us } = history.load(() => "all");
  return [30, 50, 80].map(time => [rates.get("all"), meanUs, p99Us]
    .map(values => Math.round(values[times.indexOf(time)])));
}"""


def test_charts_add_up_all_instances_and_keep_the_load_of_a_stopped_one(page):
    with Cluster(1, 1) as cluster:
        page.goto(f"http://127.0.0.1:{cluster.nodes[0].http}/")
        both, one = [400, 4_000, 10_000], [100, 1_000, 2_000]
        assert page.evaluate(STEADY_LOAD) == [both, one, both]
