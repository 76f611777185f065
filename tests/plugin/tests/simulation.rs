//! The SDK and the test driver, with a real library in the simulator.

use basalt_plugin_test::{Faults, Simulation};

/// The project of `basalt plugin new`, which must keep compiling.
mod template {
    include!("../../../server/src/plugin/template/lib.rs.in");
}

fn failure(simulation: Simulation) -> String {
    simulation.seeds(0..1).faults(Faults::None).try_run().expect_err("the test must fail")
}

#[test]
#[expect(clippy::single_range_in_vec_init, reason = "each range belongs to one parameter")]
fn every_kind_of_handler_works_under_faults() {
    Simulation::new()
        .seeds(0..2)
        .reconfigure("main.label", "second")
        .http_stub("http://example/", 200, "hello")
        .client("CALL testbed.add($0, $1, NULL)", [1..=9])
        .then("SELECT value = $1 FROM item WHERE id = $0")
        .http_client("POST /testbed/items/$0?step=$1", [1..=9])
        .then("SELECT value = $1 FROM item WHERE id = $0")
        .tcp_client("main", "$0 $1\n", "ok", [1..=9])
        .then("SELECT value = $1 FROM item WHERE id = $0")
        .http_client("/testbed/fetch?url=http://example/", [])
        .client("CALL testbed.act('worker', NULL)", [])
        // The standard library's clock and hash order must not make the two runs of a seed differ.
        .client("CALL testbed.act('ambient', NULL)", [])
        .eventually("SELECT value > 2 FROM item WHERE id = 0")
        .run();
}

#[test]
fn mistakes_of_a_plugin_are_reported() {
    let call =
        |action: &str| Simulation::new().client(&format!("CALL testbed.act('{action}', NULL)"), []);
    let report = failure(call("panic"));
    assert!(report.contains("deliberate") && report.contains("BASALT_SEED=0"), "{report}");
    let report = failure(call("address"));
    assert!(report.contains("check determinism failed"), "{report}");
    let report = failure(Simulation::new().always("SELECT count(*) = 0 FROM item"));
    assert!(report.contains("not true: SELECT count(*) = 0"), "{report}");
    let unchecked = Simulation::new().tcp_client("main", "1 1\n", "ok", []);
    let report = failure(unchecked.then("SELECT value = 0 FROM item WHERE id = 1"));
    assert!(report.contains("not true: SELECT value = 0"), "{report}");
    assert!(Simulation::new().seeds(Default::default()).try_run().is_err());
    let report = failure(Simulation::new().set("main.fails_to_start", "true"));
    assert!(report.contains("told to fail"), "{report}");
}
