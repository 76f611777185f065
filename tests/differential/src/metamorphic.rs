//! Metamorphic testing of DML: a statement must have the same result and leave the same rows on
//! every [variant](Variant) of its tables, and inside a `DO` block.
//!
//! The expected results are those of PostgreSQL on the plain tables. No generated statement depends
//! on the order of rows, except for which of several errors it reports.

use std::fmt::Write;

use anyhow::Result;
use basalt_sqlgen::rng::SeededRng;

use crate::connection::Connection;
use crate::fixture::{CONTENTS, Outcome, RESET, Variant, shrink};
use crate::report::Report;
use crate::round::Servers;
use crate::template::{Rules, expand};

const CASES_PER_ROUND: u64 = 25;
const STATEMENTS_PER_CASE: usize = 12;

/// The statements that change at most one row, and so have only one possible error.
const SINGLE_ROW: &[&str] = &[
    "insert into {Any} as t values ({key}, {scalar}, {nullable}){returning}",
    "insert into {Any} as t (v, id) values ({scalar}, {key}){returning}",
    "insert into {Keyed} as t values ({key}, {key}, {nullable}) {conflict}{returning}",
    "insert into tag as t values ({key}, {key}, {key}) on conflict {unique}{returning}",
    "update {Keyed} t set {column} = {nullable} where id = {key}{returning}",
    "update {Keyed} t set w = default, v = {value} where id = {key}{returning}",
    "delete from {Keyed} t where id = {key}{returning}",
    "with i as (insert into {Keyed} values ({Key}, 0, null) on conflict do nothing returning id) \
     select id from i union all select id from {Keyed} where id = {Key}",
];
const MULTIPLE_ROWS: &[&str] = &[
    "insert into {Any} as t select id + 3, v, w from {source} where s.id < 6{returning}",
    "insert into {Keyed} as t (id, v) select id, v from {source} where true {conflict}{returning}",
    "insert into {Keyed} as t values ({Key}, 1, null), ({Key}, 1, null) {conflict}{returning}",
    "update {Any} t set v = {value} where {filter}{returning}",
    "update {Plain} t set v = w, w = {value} where {filter}{returning}",
    "update {Plain} t set (v, w) = (select count(*), min(x.id) from {table} x where x.v = t.v)\
     {returning}",
    "update {Any} t set id = id + 10 where id < 10 and {filter}{returning}",
    "update {Any} t set v = s.v from {source} where s.id = t.id and {filter} returning t.*, s.w",
    "update {Keyed} t set v = {value} where id in \
     (select id from {Keyed} order by v, id limit 2 for update{skip}){returning}",
    "delete from {Any} t where {filter} and {filter}{returning}",
    "delete from {Any} t using {source} where s.v = t.id and {filter}{returning}",
    "merge into {Any} t using {source} on t.id = s.id {matched} {unmatched}",
    "merge into {Any} t using {source} on t.id = s.id \
     when matched and {filter} then delete {matched}",
    "merge into {Any} t using {source} on t.id = s.v when matched then update set v = s.id",
    "with c as ({change} returning t.*) select 0 as n, * from c union all select 1, * from {Keyed}",
    "with c as ({change}) select count(*), sum(v), total(1) from {Keyed}",
    "with c as ({change} returning t.*) insert into heap as t select * from c{returning}",
    "with c as ({change} returning t.id) update heap t set v = {value} \
     where id in (select id from c){returning}",
    "with c as (insert into item values ({Key} + 2, 1, 1) returning id) \
     insert into child as t select id, {scalar}, id from c{returning}",
    "with c as (insert into child values ({Key} + 2, 1, {Key} + 2)) \
     insert into item as t values ({Key} + 2, 1, 1){returning}",
    "with c as (delete from child where w = {Key}) delete from item t where id = {Key}{returning}",
    "with a as (update {Any} t set v = {value} where id < 3 returning id, v), \
     b as (update {Any} t set v = {value} where id >= 3 returning id, v) \
     select * from a union all select * from b",
    "select t.*, {value} as n from {Any} t where {filter} order by id, v, w limit 3 for update{skip}",
];
const KEYS: &[&str] = &["1", "2", "3", "4", "5", "6"];
const RULES: &Rules = &[
    ("Any", &["item", "item", "child", "tag", "heap"]),
    ("Keyed", &["item", "item", "child", "tag"]),
    ("Plain", &["item", "child", "heap"]),
    ("table", &["{Any}", "{Keyed}", "item", "child"]),
    ("key", KEYS),
    ("Key", KEYS),
    ("column", &["id", "v", "w"]),
    ("nullable", &["{key}", "{key}", "{key}", "null"]),
    ("skip", &["", " skip locked"]),
    ("scalar", &["{key}", "{key}", "(select count(*)::int from {table})", "total({key})"]),
    ("value", &["{scalar}", "t.v + 1", "t.id", "total(t.id)", "{correlated}"]),
    (
        "correlated",
        &[
            "(select count(*)::int from {table} x where x.id <> t.id)",
            "(select max(x.v) from {table} x where x.id <= t.id)",
        ],
    ),
    (
        "filter",
        &[
            "true",
            "t.id > {key}",
            "t.id in ({key}, {key})",
            "t.v <= {value}",
            "t.id in (select w from {table})",
            "not exists (select from {table} x where x.v = t.id)",
        ],
    ),
    (
        "source",
        &[
            "item s",
            "child s",
            "(select id + 1 as id, v, w from {Keyed}) s",
            "(values (1, {key}, {key}), (5, {key}, {key}), (6, {key}, null)) s (id, v, w)",
        ],
    ),
    ("returning", &["", "", " returning t.*", " returning t.id, {value} as n"]),
    (
        "conflict",
        &[
            "on conflict do nothing",
            "on conflict (id) do nothing",
            "on conflict (id) do update set v = t.v + excluded.v",
            "on conflict (id) do update set v = {value}",
            "on conflict (id) do update set v = excluded.v where {filter}",
        ],
    ),
    ("unique", &["(w) do nothing", "(w) do update set {column} = excluded.{column}"]),
    (
        "matched",
        &[
            "when matched then update set v = {value}",
            "when matched and {filter} then update set v = s.v",
            "when matched then do nothing",
        ],
    ),
    (
        "unmatched",
        &[
            "when not matched then insert values (s.id, s.v, s.w)",
            "when not matched and s.v > 1 then insert (id, v) values (s.id, {scalar})",
        ],
    ),
    (
        "change",
        &[
            "insert into {Keyed} as t values ({key}, {key}, null) {conflict}",
            "update {Keyed} t set v = {value} where {filter}",
            "delete from {Keyed} t where {filter} and {filter}",
        ],
    ),
];

#[derive(Clone)]
struct Statement {
    template: &'static str,
    text: String,
}

impl Statement {
    fn generate(rng: &mut SeededRng) -> Statement {
        let templates = if rng.percent(30) { SINGLE_ROW } else { MULTIPLE_ROWS };
        let template = *rng.pick(templates);
        Statement { template, text: expand(template, RULES, rng) }
    }

    /// Returns a `DO` block that runs the statement and reports its result in notices.
    fn in_block(&self) -> String {
        let (text, mut depth) = (&self.text, 0);
        let mut outermost = text.clone();
        outermost.retain(|character| {
            depth += i32::from(character == '(') - i32::from(character == ')');
            depth == 0
        });
        let is_query = outermost.contains("select") && !outermost.contains("insert");
        let body = if is_query || outermost.contains("returning") {
            format!("r record; begin for r in {text} loop raise notice '%', r; end loop")
        } else {
            format!("r int; begin {text}; get diagnostics r = row_count; raise notice '%', r")
        };
        format!("do $$ declare {body}; end $$")
    }

    fn agrees(&self, expected: &Outcome, found: &Outcome) -> bool {
        let is_violation = |outcome: &Outcome| matches!(&outcome.label()[..2], "21" | "23");
        expected == found
            || MULTIPLE_ROWS.contains(&self.template)
                && is_violation(expected)
                && is_violation(found)
    }
}

/// One way of running the statements of a test case.
#[derive(Clone, Copy)]
struct Setting {
    variant: Variant,
    is_in_block: bool,
    is_in_transaction: bool,
    isolation: &'static str,
}

impl Setting {
    fn reference(self) -> Setting {
        Setting { variant: Variant::Plain, is_in_block: false, ..self }
    }

    /// Returns the queries to send, each with whether its result is compared. Those are
    /// `statements`, followed by a query of all rows.
    fn queries(self, statements: &[Statement]) -> Vec<(String, bool)> {
        let isolation = format!("set default_transaction_isolation = '{}'", self.isolation);
        let mut queries = vec![(format!("{}; {isolation}; {RESET}", self.variant.enter()), false)];
        let control = |text: &str| self.is_in_transaction.then(|| (text.to_owned(), false));
        queries.extend(control("begin; savepoint s"));
        for statement in statements {
            let text = if self.is_in_block { statement.in_block() } else { statement.text.clone() };
            queries.push((text, true));
            // After an error, the first of these fails too, and the second undoes the statement.
            queries.extend(["savepoint s", "rollback to s"].into_iter().filter_map(control));
        }
        queries.extend(control("commit"));
        queries.extend([(CONTENTS.to_owned(), true), ("reset role".to_owned(), false)]);
        queries
    }

    fn run(self, server: &mut Connection, statements: &[Statement]) -> Result<Vec<Outcome>> {
        let (texts, compared): (Vec<_>, Vec<_>) = self.queries(statements).into_iter().unzip();
        server.send_queries(&texts)?;
        let mut outcomes = Vec::new();
        for is_compared in compared {
            let response = server.read_response()?;
            outcomes.extend(is_compared.then(|| Outcome::of(&response)));
        }
        Ok(outcomes)
    }

    /// Returns the expected and the actual outcome at Basalt's first difference, if there is one.
    fn compare(self, servers: &mut Servers, case: &[Statement]) -> Result<Option<[Outcome; 2]>> {
        let expected = self.reference().run(&mut servers.postgres, case)?;
        let found = self.run(&mut servers.basalt, case)?;
        let at = first_difference(case, &expected, &found);
        Ok(at.map(|at| [expected[at].clone(), found[at].clone()]))
    }

    /// Shrinks a `case` that differs, and returns a script that reproduces the difference.
    fn script(self, servers: &mut Servers, seed: u64, case: &[Statement]) -> Result<String> {
        let case = shrink(case.to_vec(), |fewer| Ok(self.compare(servers, fewer)?.is_some()))?;
        let mut script = self.variant.definitions(seed);
        for (text, _) in self.queries(&case) {
            writeln!(script, "{text};")?;
        }
        match self.compare(servers, &case)? {
            Some([expected, found]) => {
                writeln!(script, "-- PostgreSQL: {expected:?}\n-- Basalt: {found:?}")?;
            }
            None => writeln!(script, "-- The difference did not occur again.")?,
        }
        Ok(script)
    }
}

fn first_difference(case: &[Statement], expected: &[Outcome], found: &[Outcome]) -> Option<usize> {
    (0..expected.len()).find(|at| match case.get(*at) {
        Some(statement) => !statement.agrees(&expected[*at], &found[*at]),
        None => expected[*at] != found[*at],
    })
}

/// Runs one round of test cases on each of `variants`. Those on the plain tables also run in `DO`
/// blocks.
pub fn run(
    servers: &mut Servers,
    variants: &[Variant],
    seed: u64,
    report: &mut Report,
) -> Result<()> {
    Variant::Plain.create(&mut servers.postgres, seed)?;
    for variant in variants {
        variant.create(&mut servers.basalt, seed)?;
    }
    for number in 1..=CASES_PER_ROUND {
        if report.is_finished() {
            break;
        }
        let rng = &mut SeededRng::new(seed, number);
        let case: Vec<_> = (0..STATEMENTS_PER_CASE).map(|_| Statement::generate(rng)).collect();
        let plain = Setting {
            variant: Variant::Plain,
            is_in_block: false,
            is_in_transaction: rng.percent(50),
            isolation: if rng.percent(50) { "serializable" } else { "read committed" },
        };
        let expected = plain.run(&mut servers.postgres, &case)?;
        report.record_statements("metamorphic", case.len());
        for outcome in &expected[..case.len()] {
            report.record_coverage(&format!("statement with the result {}", outcome.label()));
        }
        let in_block = Setting { is_in_block: true, ..plain };
        let settings = variants.iter().map(|variant| Setting { variant: *variant, ..plain });
        for setting in settings.chain(variants.contains(&Variant::Plain).then_some(in_block)) {
            let found = setting.run(&mut servers.basalt, &case)?;
            let Some(at) = first_difference(&case, &expected, &found) else { continue };
            let place = if setting.is_in_block { " in DO" } else { "" };
            let template = case.get(at).map_or("final rows", |statement| statement.template);
            let key = format!("{:?}{place}: {template}", setting.variant);
            let executed = case.get(..=at).unwrap_or(&case);
            report.add_program(&key, || setting.script(servers, seed, executed))?;
            if setting.variant == Variant::Plain {
                // The other variants would report the same difference.
                break;
            }
        }
    }
    Ok(())
}
