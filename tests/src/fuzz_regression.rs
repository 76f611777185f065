//! Runs the fuzz targets without libFuzzer, on their corpus and on a few thousand random mutations
//! of it.
//!
//! Inputs that once caused a failure are kept in `fuzz/corpus/<target>/` as regression tests.

use std::path::{Path, PathBuf};

use basalt_fuzz::Target;

/// Returns the checked-in corpus of `target` as paths and contents, sorted by path.
///
/// # Panics
/// If the corpus cannot be read.
pub fn corpus(target: &Target) -> Vec<(PathBuf, Vec<u8>)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus").join(target.name);
    let mut paths: Vec<PathBuf> = std::fs::read_dir(&folder)
        .unwrap_or_else(|e| panic!("the corpus {} can be read: {e}", folder.display()))
        .map(|entry| entry.expect("the corpus can be read").path())
        .collect();
    paths.sort();
    let read = |path: PathBuf| {
        let bytes = std::fs::read(&path).expect("the corpus can be read");
        (path, bytes)
    };
    paths.into_iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use basalt_fuzz::{codec, keys, pgwire, sql_text, sql_tree, values, wal};
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    /// A small mutation of an input.
    #[derive(Clone, Debug)]
    enum Mutation {
        Set(Index, u8),
        Flip(Index, u8),
        Insert(Index, Vec<u8>),
        Remove(Index, usize),
        Copy(Index, Index, usize),
        Truncate(Index),
    }

    fn mutation() -> impl Strategy<Value = Mutation> {
        let edge = select(vec![0u8, 1, 0x7f, 0x80, 0xff, b'\'', b'(', b'$', b',']);
        let some = prop::collection::vec(any::<u8>(), 1..9);
        prop_oneof![
            (any::<Index>(), edge).prop_map(|(at, byte)| Mutation::Set(at, byte)),
            (any::<Index>(), 0..8u8).prop_map(|(at, bit)| Mutation::Flip(at, bit)),
            (any::<Index>(), some).prop_map(|(at, bytes)| Mutation::Insert(at, bytes)),
            (any::<Index>(), 1..64usize).prop_map(|(at, len)| Mutation::Remove(at, len)),
            (any::<Index>(), any::<Index>(), 1..64usize)
                .prop_map(|(a, b, n)| Mutation::Copy(a, b, n)),
            any::<Index>().prop_map(Mutation::Truncate),
        ]
    }

    fn apply(bytes: &mut Vec<u8>, change: &Mutation) {
        if bytes.is_empty() {
            return;
        }
        let len = bytes.len();
        match change {
            Mutation::Set(at, byte) => bytes[at.index(len)] = *byte,
            Mutation::Flip(at, bit) => bytes[at.index(len)] ^= 1 << bit,
            Mutation::Insert(at, more) => {
                let at = at.index(len);
                bytes.splice(at..at, more.iter().copied());
            }
            Mutation::Remove(at, count) => {
                let at = at.index(len);
                bytes.drain(at..len.min(at + count));
            }
            Mutation::Copy(from, to, count) => {
                let from = from.index(len);
                let piece = bytes[from..len.min(from + count)].to_vec();
                let to = to.index(len);
                bytes.splice(to..to, piece);
            }
            Mutation::Truncate(at) => bytes.truncate(at.index(len)),
        }
    }

    fn target(name: &str) -> Target {
        let found = basalt_fuzz::TARGETS.into_iter().find(|t| t.name == name);
        found.expect("a target of this name")
    }

    /// Returns a strategy that generates inputs for the fuzz target `name`: mostly mutated corpus
    /// entries, and some random bytes.
    fn inputs(name: &str) -> impl Strategy<Value = Vec<u8>> + use<> {
        let corpus: Vec<Vec<u8>> = corpus(&target(name)).into_iter().map(|(_, b)| b).collect();
        let changed = (select(corpus), prop::collection::vec(mutation(), 1..6));
        let near = changed.prop_map(|(mut bytes, changes)| {
            changes.iter().for_each(|change| apply(&mut bytes, change));
            bytes
        });
        prop_oneof![4 => near, 1 => prop::collection::vec(any::<u8>(), 0..300)]
    }

    #[test]
    fn corpus_passes() {
        for target in basalt_fuzz::TARGETS {
            for (path, bytes) in corpus(&target) {
                println!("{}", path.display());
                (target.run)(&bytes);
            }
        }
    }

    /// Checks that the checked-in fuzzing seeds match the generated ones. Run
    /// `WRITE_SEEDS=1 cargo test -p basalt-tests seeds` to regenerate the files.
    #[test]
    fn checked_in_seeds_are_up_to_date() {
        for target in basalt_fuzz::TARGETS {
            if std::env::var_os("WRITE_SEEDS").is_some() {
                basalt_fuzz::write_seeds(target.name, &(target.seeds)())
                    .expect("seeds are written");
            }
            let corpus: Vec<Vec<u8>> = corpus(&target).into_iter().map(|(_, b)| b).collect();
            for (seed, bytes) in (target.seeds)() {
                assert!(corpus.contains(&bytes), "seed {seed} of {} is out of date", target.name);
            }
        }
    }

    #[test]
    fn generated_statements_are_planned() {
        let is_planned = |step: &u8| {
            sql_text::plan_all(&sql_tree::statements(
                &(1..200u8).map(|k| k.wrapping_mul(*step)).collect::<Vec<_>>(),
            )) > 0
        };
        let planned = (1..=100).filter(is_planned).count();
        assert!(planned >= 33, "only {planned} of 100 inputs were planned");
    }

    #[test]
    fn enough_sql_seeds_are_planned() {
        let planned: usize = sql_text::seeds()
            .iter()
            .map(|(_, seed)| sql_text::plan_all(std::str::from_utf8(seed).unwrap()))
            .sum();
        assert!(planned >= 12, "only {planned} seed statements were planned");
    }

    /// Deeply nested statements as `(prefix, repeated opening, innermost text, repeated closing)`.
    const DEEP: [(&str, &str, &str, &str); 45] = [
        ("SELECT ", "(", "1", ")"),
        ("SELECT ", "NOT ", "TRUE", ""),
        ("SELECT ", "- ", "1", ""),
        ("SELECT ", "~", "1", ""),
        ("SELECT 1", "+1", "", ""),
        ("SELECT 1=1", " AND 1=1", "", ""),
        ("SELECT 'a'", "||'a'", "", ""),
        ("SELECT ", "(SELECT ", "1", ")"),
        ("SELECT * FROM ", "(SELECT * FROM ", "settings", ") q"),
        ("SELECT ", "CASE WHEN ", "TRUE", " THEN TRUE END"),
        ("SELECT 1", "::int", "", ""),
        ("SELECT ", "CAST(", "1", " AS int)"),
        ("SELECT '{1}'::int[]", "[1]", "", ""),
        ("SELECT NULL::int", "[]", "", ""),
        ("SELECT a", ".a", "", ""),
        ("SELECT 1", " IS NULL", "", ""),
        ("SELECT 1", " UNION ALL SELECT 1", "", ""),
        ("", "(", "SELECT 1", ") UNION SELECT 1"),
        ("SELECT 1 FROM settings", " CROSS JOIN pg_class", "", ""),
        ("SELECT 1 FROM (SELECT 1) q", ", (SELECT 1) q", "", ""),
        ("SELECT 1 FROM ", "(", "settings", " CROSS JOIN pg_class)"),
        ("", "PREPARE p AS ", "SELECT 1", ""),
        ("", "DESC ", "SELECT 1", ""),
        ("", "CASE a WHEN 1 THEN ", "SELECT 1", "; END CASE"),
        ("", "IF TRUE THEN ", "SELECT 1", "; END IF"),
        ("", "BEGIN ", "SELECT 1", "; END"),
        ("", "CREATE PROCEDURE p AS BEGIN ", "SELECT 1", "; END"),
        ("", "EXPLAIN ", "SELECT 1", ""),
        ("", "/*", "SELECT 1", "*/"),
        ("SELECT ", "ARRAY[", "1", "]"),
        ("", "WITH w AS (", "SELECT 1", ") SELECT 1"),
        ("SELECT ", "abs(", "1", ")"),
        ("SELECT 1 IN ", "(", "1", ")"),
        ("SELECT EXISTS ", "(SELECT 1 WHERE EXISTS ", "(SELECT 1)", ")"),
        ("SELECT ", "1 BETWEEN 1 AND ", "1", ""),
        ("VALUES (1)", ",(1)", "", ""),
        ("", "SELECT 1;", "", ""),
        ("SELECT 1", ",1", "", ""),
        ("SELECT * FROM accounts WHERE id=1", " OR id=1", "", ""),
        ("SELECT 'a'", " COLLATE \"C\"", "", ""),
        ("SELECT ", "ROW(", "1", ")"),
        ("CREATE TABLE t (a int PRIMARY KEY", ", a int", "", ")"),
        ("SELECT 1 = ANY ", "(", "1", ")"),
        ("INSERT INTO settings ", "(", "SELECT 1, 2", ")"),
        ("SELECT 1 GROUP BY ", "(", "1", ")"),
    ];

    #[test]
    fn deep_statements_do_not_overflow_the_stack() {
        for (start, open, inner, close) in DEEP {
            for n in [100, 1_900, 20_000] {
                let text = [start, &open.repeat(n), inner, &close.repeat(n)].concat();
                sql_text::run(text.as_bytes());
            }
            // Operator chains inside nested parentheses: each chain is within the depth limit, but
            // their total is not.
            let chains = format!("{}{inner}{}", "(".repeat(60), format!("{open})").repeat(60));
            sql_text::run([start, &chains].concat().as_bytes());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4000))]

        #[test]
        fn fuzz_pgwire(bytes in inputs("pgwire")) {
            pgwire::run(&bytes);
        }

        #[test]
        fn fuzz_sql_text(bytes in inputs("sql_text")) {
            sql_text::run(&bytes);
        }

        #[test]
        fn fuzz_sql_tree(bytes in inputs("sql_tree")) {
            sql_tree::run(&bytes);
        }

        #[test]
        fn fuzz_wal(bytes in inputs("wal")) {
            wal::run(&bytes);
        }

        #[test]
        fn fuzz_cold(bytes in inputs("cold")) {
            basalt_fuzz::cold::run(&bytes);
        }

        #[test]
        fn fuzz_codec(bytes in inputs("codec")) {
            codec::run(&bytes);
        }

        #[test]
        fn fuzz_keys(bytes in inputs("keys")) {
            keys::run(&bytes);
        }

        #[test]
        fn fuzz_values(bytes in inputs("values")) {
            values::run(&bytes);
        }
    }
}
