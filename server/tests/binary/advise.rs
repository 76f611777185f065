//! Tests that `basalt advise` finds the expected keys, and that its scripts execute.

use crate::process::basalt;
use crate::process_cluster::Cluster;

/// Runs `basalt` and returns its stdout, or its stderr if it fails.
fn run(arguments: &[&str]) -> Result<String, String> {
    let output = basalt(arguments).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

fn advise(url: &str) -> String {
    run(&["advise", "--connect", url]).unwrap()
}

/// Returns the statements of `script` in alphabetical order, without the words that all have.
fn actions(script: &str) -> Vec<String> {
    let statements = script.lines().filter_map(|line| line.strip_prefix("ALTER TABLE public."));
    let shorten = |line: &str| line.trim_end_matches(';').replace(" DISTRIBUTED", "");
    let mut actions = Vec::from_iter(statements.map(shorten));
    actions.sort();
    actions
}

/// Returns two replica sets on which the user's tables go to a home.
fn cluster() -> Cluster {
    let cluster = Cluster::start(2, 1, &[]);
    cluster.value("ALTER SYSTEM SET default_placement = home; GRANT pg_read_all_stats TO app;");
    cluster
}

#[test]
fn standard_tpcc_is_distributed_by_warehouse() {
    let cluster = cluster();
    let url = &cluster.url(0);
    let bench = |flags: &str| {
        let common = ["bench", "tpcc", url, "--warmup=0", "--clients=1", "--seed=1"];
        run(&[&common[..], &Vec::from_iter(flags.split(' '))].concat()).unwrap()
    };
    let expected = [
        "tpcc_customer BY (c_w_id)",
        "tpcc_district BY (d_w_id)",
        "tpcc_history BY (h_w_id)",
        "tpcc_item GLOBALLY",
        "tpcc_new_order BY (no_w_id)",
        "tpcc_order_line BY (ol_w_id)",
        "tpcc_orders BY (o_w_id)",
        "tpcc_stock BY (s_w_id)",
        "tpcc_warehouse BY (w_id)",
    ];
    bench("--steps=load --schema=standard --warehouses=2 --scale-down=100");
    let script = advise(url);
    assert_eq!(actions(&script), expected, "{script}");
    assert!(script.contains("from the schema alone"), "{script}");

    cluster.value("CREATE EXTENSION pg_stat_statements; SELECT pg_stat_statements_reset();");
    bench("--steps=run --mix=3,3,1,1,1 -n 40");
    let script = advise(url);
    assert_eq!(actions(&script), expected, "{script}");
    assert!(script.contains("Predicted to be local: 99% of"), "{script}");
    let position = |table: &str| script.find(&format!("ALTER TABLE public.tpcc_{table} "));
    assert!(["item", "stock", "warehouse"].map(position).is_sorted(), "{script}");
    cluster.value(&script);
    assert!(bench("--steps=check").contains("12 of 12 consistency checks"));
    assert!(advise(url).contains("already distributed"));
}

#[test]
fn tables_with_serial_keys_are_distributed_by_tenant() {
    let cluster = cluster();
    let url = &cluster.url(0);
    let sql = |script: &str| run(&["sql", url, "-c", script]).unwrap();
    sql(r#"CREATE TABLE plan (id serial PRIMARY KEY, name text);
        CREATE TABLE tenants (id serial PRIMARY KEY, plan_id int REFERENCES plan);
        CREATE TABLE "Project" (id serial PRIMARY KEY, tenant_id int NOT NULL REFERENCES tenants);
        CREATE TABLE task (id bigserial PRIMARY KEY, tenant_id bigint, done bool,
            project int REFERENCES "Project");
        CREATE TABLE event (tenant_id int NOT NULL, day int) PARTITION BY RANGE (day);
        CREATE TABLE event_0 PARTITION OF event DEFAULT;
        CREATE TABLE note (tenant_id int);
        CREATE TABLE review (tenant_id int REFERENCES tenants ON DELETE SET NULL);
        INSERT INTO plan VALUES (1, 'free');
        INSERT INTO tenants SELECT g, 1 FROM generate_series(1, 9) g;
        INSERT INTO "Project" (tenant_id) SELECT id FROM tenants;
        INSERT INTO task (tenant_id, project) SELECT tenant_id, id FROM "Project";
        INSERT INTO note VALUES (NULL)"#);
    cluster.value("CREATE EXTENSION pg_stat_statements; SELECT pg_stat_statements_reset();");
    let transaction = r#"BEGIN;
        SELECT name FROM tenants t JOIN plan p ON p.id = plan_id WHERE t.id = 1;
        SELECT count(*) FROM "Project" p JOIN task USING (tenant_id) WHERE p.tenant_id = 1;
        UPDATE task SET done = true WHERE tenant_id = 1 AND id = 1;
        COMMIT;"#;
    sql(&format!("{} INSERT INTO task (tenant_id) VALUES (1)", transaction.repeat(8)));
    let script = advise(url);
    let expected = [
        "\"Project\" BY (tenant_id)",
        "event BY (tenant_id)",
        "event_0 BY (tenant_id)",
        "note SET (tier = 'default')",
        "plan GLOBALLY",
        "review SET (tier = 'default')",
        "task BY (tenant_id)",
        "tenants BY (id)",
    ];
    assert_eq!(actions(&script), expected, "{script}");
    assert!(script.contains("Warning: only 25 executions"), "{script}");
    assert!(script.contains("96% of 25 executed") && script.contains("87% of 8 trans"), "{script}");
    assert!(script.contains("-- - public.task: PRIMARY KEY (tenant_id, id)"), "{script}");
    cluster.value(&script);
    sql(transaction);
    assert!(advise(url).contains("already distributed"));

    cluster.value("REVOKE pg_read_all_stats FROM app;");
    let error = run(&["advise", "--connect", url]).unwrap_err();
    assert!(error.contains("pg_read_all_stats"), "{error}");
}

#[test]
fn index_that_is_mostly_read_becomes_global() {
    let cluster = cluster();
    let url = &cluster.url(0);
    let sql = |script: &str| run(&["sql", url, "-c", script]).unwrap();
    sql("CREATE TABLE post (id int PRIMARY KEY, author int, topic int);
        CREATE INDEX by_author ON post (author);
        CREATE INDEX by_topic ON post (topic);
        INSERT INTO post SELECT g, g, g FROM generate_series(1, 100) g");
    cluster.value("CREATE EXTENSION pg_stat_statements; SELECT pg_stat_statements_reset();");
    sql(&"SELECT * FROM post WHERE author = 7; UPDATE post SET topic = 1 WHERE id = 7;".repeat(8));
    let advise = || run(&["advise", "--connect", url, "--cores", "16"]).unwrap();
    let script = advise();
    let indexes = Vec::from_iter(script.lines().filter(|line| line.starts_with("ALTER INDEX")));
    assert_eq!(indexes, ["ALTER INDEX public.by_author SET (global);"], "{script}");
    assert!(script.contains("Predicted on 16 cores: "), "{script}");
    cluster.value(&script);
    assert!(advise().contains("already distributed"));
}
