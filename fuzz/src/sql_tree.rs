//! Grammar-based fuzzing of the planner. The input makes the choices of the simulator's SQL
//! generator, so the statements are well typed and reach the optimizer.

use arbitrary::{Arbitrary, Unstructured};
use basalt_core::types::{SqlType, memcomparable};
use basalt_sqlgen::expression::{Generator, Grammars};
use basalt_sqlgen::grammar::Grammar;
use basalt_sqlgen::rng::SeededRng;
use basalt_sqlgen::schema::{Table, TableColumn};
use basalt_sqlgen::types::TYPES;

use crate::{Seeds, sql_text};

thread_local! {
    static CONTEXT: (Grammars, [Table; 2]) = (grammars(), tables());
}

/// Fuzzes the SQL planner with the statements that `data` selects.
pub fn run(data: &[u8]) {
    sql_text::plan_all(&statements(data));
}

/// Returns the query or the transaction that `data` selects.
pub fn statements(data: &[u8]) -> String {
    let Ok(mut rng) = SeededRng::arbitrary(&mut Unstructured::new(data)) else {
        return String::new();
    };
    CONTEXT.with(|(grammars, tables)| {
        let is_query = rng.percent(75);
        let mut generator = Generator::new(rng, grammars, tables);
        if is_query { generator.statement() } else { generator.transaction() }.to_string()
    })
}

fn grammars() -> Grammars {
    Grammars {
        total: Grammar::total(),
        aggregates: Grammar::aggregates(),
        window: Grammar::window(),
    }
}

/// Describes two tables of the [fixed catalog](crate::schema) to the generator.
fn tables() -> [Table; 2] {
    let column = |name: &str, ty| TableColumn { name: name.to_owned(), ty };
    let table = |name: &str, others: Vec<TableColumn>| Table {
        name: name.to_owned(),
        columns: [column("id", "int4")].into_iter().chain(others).collect(),
        has_key: true,
        ..Table::default()
    };
    let is_stored = |name: &&str| {
        SqlType::ALL.into_iter().any(|ty| ty.name() == *name && memcomparable::is_orderable(ty))
    };
    let types = TYPES.iter().map(|ty| ty.name).filter(is_stored);
    [
        table(
            "accounts",
            vec![
                column("owner", "text"),
                column("balance", "numeric"),
                column("since", "timestamptz"),
            ],
        ),
        table("everything", types.map(|ty| column(&format!("c_{ty}"), ty)).collect()),
    ]
}

/// Returns the seed corpus: named byte patterns from which the generator builds complex SQL
/// statements.
pub fn seeds() -> Seeds {
    let pattern =
        |step: u8| (format!("steps-of-{step}"), (0..200u8).map(|k| k.wrapping_mul(step)).collect());
    [1, 7, 31, 83, 131, 197].map(pattern).to_vec()
}
