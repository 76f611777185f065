//! Tests `basalt bench` at a tiny scale.

use serde_json::Value;

use crate::process::basalt;
use crate::process_cluster::Cluster;

const CERTIFICATES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../net/tests/certificates");

/// Runs a benchmark and returns whether it succeeded, and its stdout followed by its stderr.
fn bench(workload: &str, url: &str, flags: &str) -> (bool, String) {
    let mut command = basalt(&["bench", workload, url, "--warmup=0", "--clients=4", "--seed=1"]);
    let output = command.args(flags.split_whitespace()).output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn report(workload: &str, url: &str, flags: &str) -> Value {
    let (succeeded, printed) = bench(workload, url, &format!("--json {flags}"));
    assert!(succeeded, "{printed}");
    serde_json::from_str(&printed).unwrap()
}

#[test]
fn workloads_run_on_two_replica_sets_and_their_checks_detect_damage() {
    let cluster = Cluster::start(2, 1, &[]);
    while !cluster.is_balanced() {
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    let url = &cluster.url(0);
    let (succeeded, printed) = bench("tpcb", url, "--steps=run");
    assert!(!succeeded && printed.contains("run the load step first"), "{printed}");

    let routed = report("kv", url, "--keys=200 --read-percent=50 -n 100 -j 2");
    assert_eq!(
        (&routed["load"]["rows"], &routed["run"]["total"]["count"]),
        (&200.into(), &100.into())
    );
    assert_eq!(routed["run"]["cluster"]["local_statements"], 100);
    let unrouted = report("kv", url, "--steps=run -n 100 --no-routing");
    assert_ne!(unrouted["run"]["cluster"]["forwarded_statements"], 0);

    let (succeeded, printed) = bench("tpcb", url, "--branches=3 --accounts=20 -n 40");
    assert!(succeeded && printed.ends_with("3 of 3 consistency checks passed.\n"), "{printed}");
    cluster.value(
        "UPDATE tpcb_branch SET balance = balance + 1; UPDATE tpcb_account SET balance = 1;",
    );
    let (succeeded, printed) = bench("tpcb", url, "--steps=check");
    assert!(!succeeded && printed.contains("0 of 3 consistency checks"), "{printed}");

    let tpcc = report("tpcc", url, "--warehouses=2 --scale-down=100 --mix=3,3,1,1,1 -n 50");
    assert_eq!(tpcc["run"]["operations"].as_array().unwrap().len(), 5, "{tpcc}");
    cluster.value(
        "UPDATE tpcc_warehouse SET w_ytd = w_ytd + 1 WHERE w_id = 1;
         UPDATE tpcc_district SET d_ytd = d_ytd - 1, d_next_o_id = 1 WHERE d_w_id = 1 AND d_id = 1;
         INSERT INTO tpcc_new_order VALUES (1, 1, 1);
         UPDATE tpcc_orders SET o_ol_cnt = 99 WHERE o_w_id = 1 AND o_d_id = 1 AND o_id = 2;
         UPDATE tpcc_order_line SET ol_delivery_d = NULL WHERE ol_w_id = 1 AND ol_d_id = 1 AND ol_o_id = 3;
         UPDATE tpcc_customer SET c_balance = c_balance + 1 WHERE c_w_id = 1 AND c_d_id = 1 AND c_id = 1;",
    );
    let (succeeded, printed) = bench("tpcc", url, "--steps=check");
    assert!(!succeeded && printed.contains("\n0 of 12 consistency checks"), "{printed}");
}

#[test]
fn connections_use_tls_and_verify_the_certificate() {
    let (certificate, key) = (format!("{CERTIFICATES}/one.pem"), format!("{CERTIFICATES}/one.key"));
    let cluster = Cluster::start(1, 1, &["--tls-cert", &certificate, "--tls-key", &key]);
    for (authority, expected) in [("one", "1 of 1 consistency checks"), ("other", "TLS handshake")]
    {
        let parameters =
            format!("sslmode=verify-full&sslrootcert={CERTIFICATES}/{authority}.ca.pem");
        let (_, printed) =
            bench("kv", &format!("{}?{parameters}", cluster.url(0)), "--keys=10 -n 10");
        assert!(printed.contains(expected), "{printed}");
    }
}
