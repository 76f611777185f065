//! Tests of restores of single tables, into databases that are in use.

use basalt_backup::protocol::TableNames;
use basalt_backup::restore::Selection;

use super::*;

impl Cluster {
    /// Restores `tables`, each of which is `name` or `name as new_name`.
    fn restore_tables(
        &mut self,
        store: &mut Store,
        tables: &[&str],
        until: Option<Timestamp>,
    ) -> SqlResult<()> {
        let names = |table: &&str| match table.split_once(" as ") {
            Some((source, name)) => TableNames { source: source.into(), name: Some(name.into()) },
            None => TableNames { source: (*table).into(), name: None },
        };
        let tables = tables.iter().map(names).collect();
        let database = Some(Selection { source: "basalt".into(), name: "basalt".into(), tables });
        let options = restore::Options { until, database, ..Default::default() };
        run_blocking(restore(self, store, &options)).map(drop)
    }

    fn digest(&mut self, table: &str) -> String {
        let rows = "count(*), md5(string_agg(t::text, '' order by t::text))";
        let digest = self.sql(&format!("select {rows} from {table} t"));
        assert!(digest.contains(' '), "{table}: {digest}");
        digest
    }

    fn stamp(&mut self) -> Option<Timestamp> {
        archive::parse_time(&self.sql("select clock_timestamp()")).ok()
    }
}

#[test]
fn tables_of_every_kind_are_restored_beside_their_originals() {
    let (mut cluster, mut store) = (source(3), Store::new());
    cluster.run(
        "create domain app.positive as int check (value > 0);
         create table app.task (id int generated always as identity primary key, tenant app.positive,
             twice int generated always as (tenant * 2) stored, gone text) distributed by (tenant);
         insert into app.task (tenant, gone) select g % 7 + 1, 'g' from generate_series(1, 50) g;
         alter table app.task owner to reader; alter table app.task enable row level security;
         create table app.sale (day date, amount int) partition by range (extract(year from day));
         create table app.sale_2025 partition of app.sale for values from (2025) to (2026);
         create table app.others (amount int, day date) partition by list (amount);
         create table app.rest partition of app.others default;
         alter table app.sale attach partition app.others default;
         insert into app.sale select date '2025-12-01' + g, g from generate_series(1, 60) g",
    );
    cluster.back_up(&mut store, Mode::Incremental).unwrap();
    cluster.run("alter table app.task drop gone, add note text default 'n'");
    cluster.run("truncate app.country; insert into app.country values ('it')");
    cluster.run("delete from app.log where line < 'p2'; delete from app.task where id < 9");
    cluster.run("update app.sale set day = day + 10; update app.event set note = id where id < 9");
    let tables = ["account", "app.person", "app.country", "app.event", "app.log", "app.total"];
    let tables = [&tables[..], &["app.task", "app.sale"]].concat();
    let digests = Vec::from_iter(tables.iter().map(|table| cluster.digest(table)));
    let until = cluster.stamp();
    cluster
        .run("delete from app.person; delete from account; drop table app.sale, app.log cascade");
    cluster.run("alter type mood add value 'middle' before 'high'");
    cluster.back_up(&mut store, Mode::Incremental).unwrap();
    cluster.restore_tables(&mut store, &tables, until).unwrap();
    for (table, digest) in tables.iter().zip(&digests) {
        assert_eq!(cluster.digest(&format!("{table}_restored")), *digest, "{table}");
    }
    for (sql, expected) in [
        ("select count(*) from pg_namespace where nspname like 'basalt_restore%'", "0"),
        ("select tableowner from pg_tables where tablename = 'task_restored'", "reader"),
        ("select count(*) from pg_class where relpersistence = 'u'", "0"),
        ("set role reader; select count(*) from app.person_restored", "42501"),
        ("reset role; select count(*) from app.sale_restored_2025", "20"),
        ("insert into app.sale_restored values ('2030-01-01', 1) returning amount", "1"),
        ("select count(*) from app.sale_restored_rest", "41"),
        ("insert into app.log_restored values ('new') returning line", "new"),
        ("insert into account_restored values (7, 'x', 0)", "23505"),
        ("insert into account table account_restored; select count(*) from account", "1000"),
        ("create index on app.person_restored (upper(email)); select 1", "1"),
        ("select id from app.person_restored where upper(email) = 'P8' and mood > 'middle'", "8"),
        ("alter table app.task_restored alter tenant type bigint; select 1", "1"),
    ] {
        assert_eq!(cluster.sql(sql), expected, "{sql}");
    }
    cluster.world.check_stores();
    // The cluster's own backup has recorded the restore.
    cluster.back_up(&mut store, Mode::Incremental).unwrap();
    let mut target = Cluster::empty(1, 7);
    target.restore(&mut store, None).unwrap();
    assert_eq!(target.dump(), cluster.dump());
}

#[test]
fn restore_of_a_table_takes_no_memory_for_the_others() {
    let (mut cluster, mut store) = (source(1), Store::new());
    add_large_table(&mut cluster);
    cluster.back_up(&mut store, Mode::Full).unwrap();
    let bytes = |cluster: &Cluster| {
        cluster.world.state(0, |state| state.replicas.shard.as_ref().unwrap().store.bytes())
    };
    let before = bytes(&cluster);
    cluster.restore_tables(&mut store, &["app.log as public.\"Lines\""], None).unwrap();
    assert_eq!(cluster.digest("\"Lines\""), cluster.digest("app.log"));
    assert!(before > 4_000_000 && bytes(&cluster) < before + 100_000);
}

#[test]
fn refused_restore_of_tables_changes_nothing() {
    let (mut cluster, mut store) = (source(1), Store::new());
    cluster.back_up(&mut store, Mode::Full).unwrap();
    cluster.run("alter type mood rename value 'low' to 'calm'");
    let before = cluster.sql("select count(*) from pg_class, pg_namespace");
    for (tables, code) in [
        (&["missing"][..], "42P01"),
        (&["app.happy"], "42809"),
        (&["app.person_id_seq"], "42809"),
        (&["app.log as country"], "42P07"),
        (&["app.log as mood", "app.log as other"], "42710"),
        (&["account as mood"], "42710"),
        (&["account as same", "app.log as same"], "42P07"),
        (&["account as nowhere.account"], "3F000"),
        (&["a b"], "42602"),
        (&["app.person"], "55000"),
    ] {
        let error = cluster.restore_tables(&mut store, tables, None).unwrap_err();
        assert_eq!(error.state.code(), code, "{tables:?}: {error}");
    }
    assert_eq!(cluster.sql("select count(*) from pg_class, pg_namespace"), before);
}

#[test]
fn killed_restore_of_tables_stays_hidden_and_resumes() {
    let (mut cluster, mut store) = (source(2), Store::new());
    cluster.back_up(&mut store, Mode::Incremental).unwrap();
    cluster.run("update account set balance = id; delete from app.event where id > 7");
    cluster.back_up(&mut store, Mode::Incremental).unwrap();
    let mut was_staged = false;
    for requests in 0.. {
        cluster.requests_left = requests;
        match cluster.restore_tables(&mut store, &["account", "app.event"], None) {
            Err(error) if error.message == "killed" => {}
            // The last attempt may have been killed after it had finished.
            Err(error) if error.state == SqlState::DuplicateTable => break,
            done => {
                done.unwrap();
                break;
            }
        }
        if cluster.sql("select count(*) from pg_namespace where nspname ~ 'basalt_restore'") == "1"
        {
            was_staged = true;
            assert_eq!(cluster.sql("table account_restored"), "42P01");
        }
    }
    assert!(was_staged);
    assert_eq!(cluster.digest("account_restored"), cluster.digest("account"));
    assert_eq!(cluster.digest("app.event_restored"), cluster.digest("app.event"));
}
