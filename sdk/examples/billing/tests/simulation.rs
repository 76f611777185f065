//! The plugin in simulated clusters. `BASALT_SEED=0..1000 cargo test` runs more seeds.

use basalt_plugin_test::{Faults, Simulation};

/// The check that each account's `held` is the sum of its open holds.
const HOLDS_ADD_UP: &str = "SELECT bool_and(held = coalesce(total, 0)) FROM billing.account LEFT JOIN \
    (SELECT account AS id, sum(amount) AS total FROM billing.hold WHERE NOT is_settled GROUP BY 1) open USING (id)";

/// The check that no money stays held. A hold that was created while the clock was far ahead
/// outlasts the run.
const HOLDS_EXPIRE: &str = "SELECT sum(held) = (SELECT coalesce(sum(amount), 0) FROM billing.hold \
    WHERE NOT is_settled AND expires > now() + interval '1 second') FROM billing.account";

#[test]
fn money_is_conserved() {
    Simulation::new()
        .seeds(0..5)
        .faults(Faults::All)
        .upgrade_from("0.1.0")
        .set("charging.hold_ms", "700")
        .set("charging.expiry_interval_ms", "300")
        .reconfigure("charging.hold_ms", "400")
        .setup("INSERT INTO billing.tariff VALUES (1, 3)")
        .setup("INSERT INTO billing.account SELECT n, 1, 1000 FROM generate_series(1, 5) n")
        .client("CALL billing.reserve($1, $2, $3, NULL)", [1..=5, 1..=4, 1..=9])
        .client("CALL billing.settle($1, $2)", [1..=5, 1..=4])
        .always("SELECT sum(balance + held + spent) = 5000 FROM billing.account")
        .always(HOLDS_ADD_UP)
        .eventually(HOLDS_EXPIRE)
        .run();
}
