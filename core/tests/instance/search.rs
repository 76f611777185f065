//! Tests of text search, inverted indexes and extensions.

use basalt_base::golden::check_rows;

use super::cold_faults::loaded_replica_set;
use super::cold_large_writes::spill_early;
use super::cold_tables::change_limits;
use super::distributed::{bucket_of, move_bucket, one_account_per_set, replica_sets};
use super::golden::Session;
use super::*;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);

const ENGINES: [&str; 2] = ["memtx", "vinyl"];
const INDEX_SCRIPT: &str = "inverted_indexes.txt";

#[test]
fn cold_tables_give_the_same_results() {
    for spills in [false, true] {
        let mut session = Session::new();
        change_limits(&mut session.world, |limits| limits.cold.flush_at = 4 << 10);
        if spills {
            spill_early(&mut session.world, 512);
        }
        session.run("set default_table_access_method = vinyl");
        check_rows(INDEX_SCRIPT, &read_script(INDEX_SCRIPT), |statement| session.run(statement));
        session.world.check_stores();
    }
}

/// Returns statements that create the indexed table `doc`. Row `n` has the word `w(n % 10)`.
fn documents(engine: &str) -> String {
    format!(
        "create table doc (id int primary key, words tsvector) using {engine}; \
         insert into doc select n, ('w' || n % 10)::tsvector from generate_series(1, 300) n; \
         create index on doc using gin (words)"
    )
}

fn count(word: &str) -> String {
    format!("select 'n' || count(*) || '.' from doc where words @@ '{word}'")
}

#[test]
fn planner_uses_each_operator_class() {
    let mut session = Session::new();
    let script = read_script(INDEX_SCRIPT);
    let setup = script.lines().filter_map(|line| line.strip_prefix("> "));
    for statement in setup.take_while(|statement| !statement.starts_with("select")) {
        session.run(statement);
    }
    for (from, index) in [
        ("doc where words @@ 'w1 & !v1'", "doc_words"),
        ("doc, to_tsquery('w1') q where words @@ q", "doc_words"),
        ("doc where to_tsvector('english', body) @@ websearch_to_tsquery('a b1')", "doc_body"),
        ("doc where body ilike '%item%'", "doc_trigrams"),
        ("doc where 'item' <% body", "doc_trigrams"),
        ("doc where tags && '{1,2}'", "doc_tags"),
        ("doc where data @> '{\"n\": 1}' or pairs ? 'k1'", "doc_data"),
        ("doc where kind = 2 and data -> 'k2' @> '1'", "doc_paths"),
    ] {
        session.expect(&format!("explain select id from {from}"), index);
    }
}

#[test]
fn search_conflicts_only_with_rows_that_have_its_terms() {
    disable_replays();
    for engine in ENGINES {
        let mut world = replica_sets(3);
        world.connect(2, B);
        world.expect(0, A, &[(&documents(engine), "CREATE INDEX")]);
        let search =
            format!("begin; {}; update account set balance = 1 where id = 1", count("new"));
        for id in one_account_per_set(&world, 3) {
            for (word, outcome) in [("other", "COMMIT"), ("new", "40001")] {
                world.expect(2, B, &[(&search, "n0.")]);
                let change = format!("update doc set words = '{word}' where id = {id}");
                world.expect(0, A, &[(&change, "UPDATE 1")]);
                world.expect(2, B, &[("commit", outcome)]);
            }
            world.expect(0, A, &[("delete from doc where words @@ 'new'", "DELETE 1")]);
        }
    }
}

#[test]
fn snapshot_finds_rows_by_their_old_terms() {
    for engine in ENGINES {
        let mut world = replica_sets(2);
        world.connect(1, B);
        world.expect(0, A, &[(&documents(engine), "CREATE INDEX")]);
        world.expect(1, B, &[("begin read only", "BEGIN"), (&count("w1"), "n30.")]);
        world.expect(0, A, &[("update doc set words = 'w2' where words @@ 'w1'", "UPDATE 30")]);
        world.expect(1, B, &[(&count("w1"), "n30."), (&count("w2"), "n30."), ("end", "COMMIT")]);
        world.expect(1, B, &[(&count("w1"), "n0."), (&count("w1 | w2"), "n60.")]);
        world.check_stores();
    }
}

#[test]
fn search_parses_old_rows_only_if_the_index_cannot_decide() {
    let mut world = replica_sets(3);
    let setup = "create table doc (id int primary key, body text) distributed by (id);
        insert into doc select n, repeat('common words ', 50) || 'w' || n % 10
        from generate_series(1, 300) n;
        create index on doc using gin (to_tsvector('simple', body)); set enable_seqscan = off";
    world.expect(0, A, &[(setup, "SET")]);
    world.run(Duration::from_secs(5));
    let search = |query: &str| {
        format!(
            "select 'n' || count(*) || '.' from doc where to_tsvector('simple', body) @@ '{query}'"
        )
    };
    let queries = [
        ("common & (w1 | w2)", "n60.", false),
        ("comm:* & w1", "n30.", false),
        ("words <-> w1", "n30.", true),
        ("w1 <-> words", "n0.", true),
        ("common & !w1", "n270.", true),
        ("w1:A", "n0.", true),
    ];
    for (query, count, parses) in queries {
        let meter = basalt_expr::index_expression::ExpressionMeter::start();
        world.expect(0, A, &[(&search(query), count)]);
        assert_eq!(meter.rows() > 0, parses, "{query}");
    }

    // The index has the entries of all versions, including the transaction's own.
    world.connect(1, B);
    let change = "update doc set body = 'w2 other' where id % 10 = 1";
    let begin = "set enable_seqscan = off; begin isolation level repeatable read read only";
    world.expect(1, B, &[(begin, "BEGIN"), (&search("w1"), "n30.")]);
    world.expect(0, A, &[("begin", "BEGIN"), (change, "UPDATE 30")]);
    for end in ["select", "commit"] {
        world.query(0, A, end);
        world.expect(0, A, &[(&search("w1"), "n0."), (&search("common & w2"), "n30.")]);
        world.expect(1, B, &[(&search("w2"), "n30."), (&search("w1 & other"), "n0.")]);
    }
    world.check_stores();
}

#[test]
fn entries_move_with_their_bucket() {
    for engine in ENGINES {
        let mut world = replica_sets(2);
        world.expect(0, A, &[(&documents(engine), "CREATE INDEX")]);
        let id = one_account_per_set(&world, 1)[0];
        let search = count(&format!("w{}", id % 10));
        for to in [GroupId(2), GroupId(1)] {
            move_bucket(&mut world, bucket_of(id), to);
            world.expect(0, A, &[(&search, "n30.")]);
        }
        world.check_stores();
    }
}

#[test]
fn follower_that_was_restored_from_a_snapshot_has_the_entries() {
    for engine in ENGINES {
        let mut session = loaded_replica_set();
        session.expect(&documents(engine), "CREATE INDEX");
        session.world.kill(2);
        session.expect("update doc set words = words || 'extra' where id <= 200", "UPDATE 200");
        session.expect("update t set v = v + 1", "UPDATE 600");
        let world = &mut session.world;
        world.start(2);
        world.run(Duration::from_secs(8));
        world.connect(2, B);
        let search = count("w1 & extra");
        world.expect(2, B, &[("set read_preference = replica", "SET"), (&search, "n20.")]);
        world.transfer_leadership(GroupId(1), 2);
        world.check_stores();
        session.expect(&search, "n20.");
    }
}
