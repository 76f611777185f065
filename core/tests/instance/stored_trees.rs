//! Checks that stored definitions survive printing, encoding and every rename.

use basalt_ast::{Definition, Expr, Span, Value};
use basalt_base::SqlState;
use basalt_catalog::stored_tree;
use basalt_parser::{Stmt, parse_only};
use basalt_sqlgen::expression::{Generator, Grammars};
use basalt_sqlgen::grammar::Grammar;
use basalt_sqlgen::program;
use basalt_sqlgen::rng::SeededRng;
use basalt_sqlgen::schema::{self, Table};
use basalt_types::quote_identifier;

use super::golden::Session;

/// Names that need quotes, that a parser or `psql` could take for syntax, or that generated queries
/// use as aliases.
#[rustfmt::skip]
const HARD_NAMES: [&str; 24] = [
    "select", "a\"b", "it's", "begin", "end", "Mixed Case", "value", "top", "filter", "x.y", "$1",
    "--", "user", "t1", "c1", "id", "\\", "interval", "key", ":var", "é", "rows", "array", "*",
];

fn grammars() -> Grammars {
    Grammars {
        total: Grammar::total(),
        aggregates: Grammar::aggregates(),
        window: Grammar::window(),
    }
}

fn generator<'a>(grammars: &'a Grammars, tables: &'a [Table], seed: u64) -> Generator<'a> {
    Generator::new(SeededRng::new(seed, 0), grammars, tables)
}

/// Returns the tree of `text`, or `None` if it is not a query or DML statement.
fn tree(text: &str) -> Option<Definition> {
    match parse_only(text).ok()??.into_stmt() {
        Stmt::Sql(statement) => Some(Definition::Body(vec![*statement])),
        _ => None,
    }
}

#[test]
fn generated_statements_survive_printing_and_encoding() {
    let (grammars, mut count) = (grammars(), 0);
    for seed in 0..1_000 {
        let tables = program::tables(seed / 100);
        let mut generator = generator(&grammars, &tables, seed);
        let text = format!("{};{}", generator.statement(), generator.transaction());
        for span in basalt_parser::split_statements(&text).unwrap() {
            let Some(parsed) = tree(&text[span.range]) else { continue };
            assert_eq!(tree(&parsed.to_string()).as_ref(), Some(&parsed), "{parsed}");
            let decoded = stored_tree::decode(&stored_tree::encode(&parsed, Vec::new())).unwrap();
            assert_eq!(decoded.to_string(), parsed.to_string());
            assert_eq!(decoded, parsed);
            count += 1;
        }
    }
    assert!(count > 1_500, "only {count} statements were checked");
}

#[test]
fn decoding_rejects_deep_and_malformed_trees() {
    let is_rejected =
        |tree| stored_tree::decode(&tree).unwrap_err().state == SqlState::DataCorrupted;
    let encode = |expr| stored_tree::encode(&Definition::Expr(expr), Vec::new());
    let null = || Expr::Value(Value::Null, Span::EMPTY);
    assert!(is_rejected(encode(Expr::And(vec![null()]))));

    let mut deep = encode(Expr::Nested(Box::new(null())));
    let [kind, nested, rest @ ..] = &deep.encoded[..] else { panic!("the encoding is too short") };
    deep.encoded = [&[*kind][..], &vec![*nested; 1_000_000], rest].concat().into();
    assert!(is_rejected(deep));
}

#[test]
fn corrupt_trees_decode_and_print_without_panic() {
    let (grammars, catalog) = (grammars(), basalt_catalog::catalog::Catalog::default());
    let tables = program::tables(0);
    for seed in 0..50 {
        let parsed = tree(&generator(&grammars, &tables, seed).statement().to_string());
        let Some(mut stored) = parsed.map(|parsed| stored_tree::encode(&parsed, Vec::new())) else {
            continue;
        };
        let (valid, mut rng) = (stored.encoded.clone(), SeededRng::new(seed, 1));
        for _ in 0..200 {
            let mut bytes = valid.to_vec();
            bytes[rng.below(valid.len())] = rng.below(8) as u8;
            stored.encoded = bytes.into();
            stored_tree::text(&stored, &catalog);
        }
    }
}

/// Runs a statement that must succeed.
fn execute(session: &mut Session, statement: &str) -> String {
    let reply = session.run(statement);
    assert!(!reply.starts_with("ERROR"), "{statement}: {reply}");
    reply
}

/// Returns the sorted lines of the reply to `query`, without the names of its columns.
fn rows(session: &mut Session, query: &str) -> Vec<String> {
    let reply = session.run(query);
    if reply.starts_with("ERROR") {
        return vec![reply[.."ERROR 00000".len()].to_owned()];
    }
    let mut lines: Vec<String> = reply.lines().skip(1).map(str::to_owned).collect();
    lines.sort();
    lines
}

/// Gives the schema `s`, its tables and their columns names from [`HARD_NAMES`].
fn rename_everything(session: &mut Session, tables: &[Table], first: usize) {
    let name = |at: usize| quote_identifier(HARD_NAMES[(first + at) % HARD_NAMES.len()]);
    for (number, table) in tables.iter().enumerate() {
        let alter = format!("ALTER TABLE s.{} RENAME", table.name);
        // In two steps, so that a column can take the old name of another.
        for (at, column) in table.columns.iter().enumerate() {
            execute(session, &format!("{alter} {} TO moved_{at}", column.name));
        }
        for at in 0..table.columns.len() {
            execute(session, &format!("{alter} moved_{at} TO {}", name(7 * number + at)));
        }
        execute(session, &format!("{alter} TO {}", name(number)));
    }
    for (at, ty) in ["TYPE s.mood", "DOMAIN s.small_number", "TYPE s.pair"].iter().enumerate() {
        execute(session, &format!("ALTER {ty} RENAME TO {}", name(tables.len() + at)));
    }
    execute(session, &format!("ALTER SCHEMA s RENAME TO {}", quote_identifier("the \"schema\"")));
}

#[test]
fn generated_views_survive_renames_and_dumps() {
    let (grammars, mut count) = (grammars(), 0);
    for round in 0..4 {
        let (mut session, tables) = (Session::new(), program::tables(round));
        execute(&mut session, "CREATE SCHEMA s; SET search_path = s");
        for statement in schema::EXTENSIONS.iter().chain(&schema::PRELUDE) {
            execute(&mut session, statement);
        }
        for statement in tables.iter().flat_map(|table| &table.definition) {
            session.run(statement);
        }
        let mut views = Vec::new();
        for seed in 100 * round..100 * round + 60 {
            let query = generator(&grammars, &tables, seed).statement().to_string();
            let reply = session.run(&query);
            let Some(header) = reply.lines().next().filter(|_| !reply.starts_with("ERROR")) else {
                continue;
            };
            let names = (0..header.split(" | ").count()).map(|at| format!("v{at}"));
            let (view, names) = (format!("public.v{seed}"), Vec::from_iter(names).join(", "));
            let created = session.run(&format!("CREATE VIEW {view} ({names}) AS {query}"));
            // Some queries return a type that no column can have.
            assert!(!created.contains("names qualified"), "{query}: {created}");
            if created == "CREATE VIEW" {
                views.push((view, rows(&mut session, &query), query));
            }
        }
        rename_everything(&mut session, &tables, 6 * round as usize);
        execute(&mut session, "SET search_path = ''");
        for (view, expected, query) in views {
            let dump = execute(&mut session, &format!("SELECT pg_get_viewdef('{view}')"));
            let dump = &dump[dump.find('\n').unwrap()..dump.rfind(';').unwrap()];
            assert_eq!(rows(&mut session, &format!("TABLE {view}")), expected, "{query}\n{dump}");
            execute(&mut session, &format!("CREATE VIEW {view}_copy AS {dump}"));
            let copy = rows(&mut session, &format!("TABLE {view}_copy"));
            assert_eq!(copy, expected, "{query}\n{dump}");
            count += 1;
        }
    }
    assert!(count > 150, "only {count} views were checked");
}
