//! Generates a schema and transactions from the templates in `schema.sql` and `statements.sql`.
//!
//! A template starts with `--:` and a list of tags. Each of its statements starts on a line that is
//! not indented.
//!
//! | notation | meaning |
//! |---|---|
//! | tag `triggers`, `!triggers` | only in runs with, or without, that feature |
//! | tag `item=$i`, `item=*` | may write or lock that row, or any row of the table |
//! | tag `any-level` | also at READ COMMITTED, because it only reads or locks all that it reads |
//! | tag `alone` | never inside a transaction block |
//! | tag `frequent` | favored by every seed |
//! | tag `owner` | not for the role to which the policies apply |
//! | `[[x;;y]]` | a random choice |
//! | `<<x~~y>>` | `x` for the cluster, and `y` for the reference |
//! | `$a`, `$b`; `$i`, `$j`; `$f`; `$n` | two accounts; two items; 1 to 3; 1 to 20 |
//! | ` -- 1,2 3,4` | the rows for a `COPY FROM` |
//! | a column named `holds` | an invariant, which must be true |

use basalt_core::runtime::Rng;

use super::{CONTENTS, SharedClient, SharedPlan, Statement};
use crate::feature::{Feature, Features};

const TRANSACTIONS_PER_CLIENT: usize = 70;
/// A condition for each operator class of an inverted index.
const SEARCH: &str = "[[to_tsvector('simple', body) @@ '[[w$f & v$a;;w$f <-> v$b | v$a;;v:* & !w$f]]';;\
    tags [[&&;;<@;;@>]] '{$f,$a}';;data @> '{\"n\": $f}';;data ? 'k$a';;\
    data @? '$.n ? (@ == $f)';;body like '%w$f v%']]";
/// A condition for the GiST indexes of ranges and paths.
const SPATIAL: &str = "[[int4range(v, v + 3) [[&&;;<@;;@>;;-|-;;&<;;&>]] \
    int4range($a, [[$a + $n;;$a + $n;;null]]);;\
    range_[[before;;after]](int4range(v, v + 3), int4range($a, $a + $n));;\
    text2ltree(replace(body, ' ', '.')) [[<@ 'w$f';;~ '*.v$a']]]]";
/// The clauses of a search for the nearest rows.
const NEAREST: &str = "[[;;where folder = $f]] \
    order by [[$VECTOR <-> '[$n,$i,300]';;body <-> 'w$f v$a']], id limit $f";
/// The vector of an item. Its last element keeps all angles so small that an index misses no row.
const VECTOR: &str = "(array[coalesce(v, 0), id, 300])::vector";

#[derive(Clone, Copy)]
struct Template {
    tags: &'static str,
    body: &'static str,
}

impl Template {
    /// Returns the templates in `source` that apply to a run with `features`.
    fn parse(source: &'static str, features: &Features) -> Vec<Template> {
        let applies = |tag: &str| match Feature::by_name(tag.trim_start_matches('!')) {
            Some(feature) => features.contains(&feature) != tag.starts_with('!'),
            None if tag.contains('=')
                || ["any-level", "alone", "frequent", "owner"].contains(&tag) =>
            {
                true
            }
            None => panic!("unknown tag {tag}"),
        };
        let all = source.split("\n--:").skip(1).filter_map(|text| text.split_once('\n'));
        all.filter(|(tags, _)| tags.split_whitespace().all(applies))
            .map(|(tags, body)| Template { tags, body })
            .collect()
    }

    fn has(&self, tag: &str) -> bool {
        self.tags.split_whitespace().any(|own| own == tag)
    }

    fn writes(&self) -> bool {
        self.tags.contains('=')
    }

    fn expand(&self, features: &Features, rng: &mut Rng) -> Vec<Statement> {
        let when = |feature, text| if features.contains(&feature) { text } else { "" };
        let mut text = format!("{}\n{}", self.tags, self.body.replace("\n    ", " "));
        for (name, value) in [
            ("$SEARCH", SEARCH),
            ("$SPATIAL", SPATIAL),
            ("$NEAREST", NEAREST),
            ("$VECTOR", VECTOR),
            ("$COMPARE", "[[<;;<=;;=;;<>;;>=;;>]]"),
            ("$STORAGE", "<<$ENGINE [[$GLOBAL;;$TIER]]~~>>"),
            ("$ENGINE", when(Feature::ColdTables, "[[using vinyl;;using vinyl;;]]")),
            ("$GLOBAL", when(Feature::GlobalTables, "distributed globally")),
            ("$TIER", when(Feature::Tiers, "in tier cold")),
            (
                "$WITH",
                if features.contains(&Feature::Upgrade) { "" } else { "[[with (global);;]]" },
            ),
            (
                "$GENERATED",
                if features.contains(&Feature::Upgrade) { "stored" } else { "[[stored;;virtual]]" },
            ),
            ("$DROPPED", when(Feature::DroppedColumns, "<<unused int,~~>>")),
        ] {
            text = text.replace(name, value);
        }
        let (a, i) = (rng.below(6), rng.below(9));
        let (b, j) = ((a + rng.range(1, 5)) % 6, (i + rng.range(1, 8)) % 9);
        for (name, value) in [
            ("$a", a),
            ("$b", b),
            ("$i", i),
            ("$j", j),
            ("$f", rng.below(3)),
            ("$n", rng.below(20)),
        ] {
            text = text.replace(name, &(value + 1).to_string());
        }
        let text = resolve(&text, ["[[", ";;", "]]"], |count| rng.below(count as u64) as usize);
        let (tags, body) = text.split_once('\n').expect("the tags have their own line");
        let writes: Vec<String> =
            tags.split(' ').filter(|tag| tag.contains('=')).map(str::to_owned).collect();
        let statement = |line: &str| {
            let [text, plain] = [0, 1]
                .map(|form| resolve(line.trim_end_matches(';'), ["<<", "~~", ">>"], |_| form));
            (!text.is_empty()).then(|| Statement { text, plain, writes: writes.clone() })
        };
        body.lines().filter(|line| !line.starts_with("--")).filter_map(statement).collect()
    }
}

/// Replaces each list of alternatives in `text`, innermost first, by the one that `choose` selects
/// given their number.
fn resolve(
    text: &str,
    [open, separator, close]: [&str; 3],
    mut choose: impl FnMut(usize) -> usize,
) -> String {
    let mut text = text.to_owned();
    while let Some((before, rest)) = text.rsplit_once(open) {
        let (inside, after) = rest.split_once(close).expect("the brackets are balanced");
        let alternatives: Vec<&str> = inside.split(separator).collect();
        text = [before, alternatives[choose(alternatives.len())], after].concat();
    }
    text
}

/// Generates the schema and the clients of a run with `features`.
pub fn generate(features: &Features, rng: &mut Rng) -> SharedPlan {
    let definitions = Template::parse(include_str!("schema.sql"), features);
    let schema = definitions.iter().flat_map(|template| template.expand(features, rng)).collect();
    // Each seed favors some statements, so that the same ones often meet.
    let weighted = |template: Template| {
        vec![
            template;
            if template.has("frequent") { 16 } else { [0, 1, 1, 8][rng.below(4) as usize] }
        ]
    };
    let templates: Vec<Template> = Template::parse(include_str!("statements.sql"), features)
        .into_iter()
        .flat_map(weighted)
        .collect();
    let count = rng.range(3, 4);
    let client = |number| {
        let is_read_committed = features.contains(&Feature::ReadCommitted) && number % 2 == 1;
        // A policy can add user code to any query.
        let is_tenant = features.contains(&Feature::Policies)
            && number >= 2
            && (!is_read_committed || features.contains(&Feature::StatementSnapshots));
        let mut templates = templates.clone();
        templates.retain(|template| !is_read_committed || template.has("any-level"));
        templates.retain(|template| !is_tenant || !template.has("owner"));
        let transactions = (0..TRANSACTIONS_PER_CLIENT)
            .map(|_| transaction(&templates, is_read_committed, features, rng))
            .collect();
        SharedClient { is_tenant, is_read_committed, transactions }
    };
    SharedPlan { schema, clients: (0..count).map(client).collect() }
}

fn transaction(
    templates: &[Template],
    is_read_committed: bool,
    features: &Features,
    rng: &mut Rng,
) -> Vec<Statement> {
    if rng.below(25) == 0 {
        return audit(features);
    }
    let first = rng.choose(templates).expect("not empty");
    let mut statements = first.expand(features, rng);
    if first.has("alone") || statements.len() == 1 && rng.below(2) == 0 {
        return statements;
    }
    let fits = |template: &&Template| {
        !template.has("alone") && (!is_read_committed || template.writes() == first.writes())
    };
    let others: Vec<&Template> = templates.iter().filter(fits).collect();
    for _ in 0..rng.range(1, 2) {
        // At READ COMMITTED, a rollback releases the locks that keep the earlier replies current.
        let has_savepoint = !is_read_committed && rng.below(5) == 0;
        statements.extend(has_savepoint.then(|| Statement::of("savepoint s")));
        statements.extend(rng.choose(&others).expect("not empty").expand(features, rng));
        statements.extend(
            has_savepoint
                .then(|| Statement::of(["release s", "rollback to s"][rng.below(2) as usize])),
        );
    }
    let only_reads = statements.iter().all(|statement| statement.writes.is_empty());
    // A snapshot that exists on only one follower cannot serve functions.
    let is_read_only =
        only_reads && !features.contains(&Feature::FollowerReads) && rng.below(2) == 0;
    statements.insert(0, Statement::of(if is_read_only { "begin read only" } else { "begin" }));
    statements.push(Statement::of(if rng.below(10) == 0 { "rollback" } else { "commit" }));
    statements
}

/// Returns queries that return true in every committed state of a run with `features`.
pub fn invariants(features: &Features, rng: &mut Rng) -> Vec<String> {
    let mut templates = Template::parse(include_str!("statements.sql"), features);
    templates.retain(|template| template.body.contains(" as holds") && !template.writes());
    let statements = templates.iter().flat_map(|template| template.expand(features, rng));
    statements.map(|statement| statement.text).collect()
}

/// Returns the transaction that reads all tables.
pub(super) fn audit(features: &Features) -> Vec<Statement> {
    // A snapshot that exists on only one follower cannot serve the function of a policy.
    let is_unsupported = features.is_superset(&[Feature::Policies, Feature::FollowerReads].into());
    let begin = if is_unsupported { "begin" } else { "begin read only" };
    let queries = CONTENTS.map(|(_, query)| query);
    [begin].into_iter().chain(queries).chain(["commit"]).map(Statement::of).collect()
}
