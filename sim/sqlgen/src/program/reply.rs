//! Replies to requests, and the differences between them that SQL allows.

use std::fmt::{self, Display, Formatter};

use super::{Comparison, SERIAL_PREFIX};

/// The number of rows that a description of a result shows.
const ROWS_SHOWN: usize = 6;
/// The SQLSTATE classes of errors that depend on a row: cardinality violations, data exceptions,
/// and violations of constraints and check options, and the code of a lock timeout. If several rows
/// cause such errors or violate a policy, any of them may be reported.
const ROW_ERROR_CLASSES: [&str; 5] = ["21", "22", "23", "44", "55P03"];

/// The text of each column of a row, with `None` for NULL.
type Row = Vec<Option<String>>;

/// A database's reply to one request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reply {
    /// The result of each statement that completed.
    pub results: Vec<ResultSet>,
    pub error: Option<SqlError>,
    /// The payloads of the notifications that arrived with the reply.
    pub notifications: Vec<String>,
    /// The transaction status: `I` (idle), `T` (in a block) or `E` (in a failed block).
    pub status: u8,
}

/// The result of one statement. `COPY TO` has one row with one column per line of output.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResultSet {
    /// The name and type OID of each column.
    pub columns: Vec<(String, u32)>,
    /// The type modifier of each column, such as that of `varchar(3)`, or -1 for none.
    pub modifiers: Vec<i32>,
    pub rows: Vec<Row>,
    pub tag: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SqlError {
    pub sqlstate: String,
    pub message: String,
}

/// The first aspect in which two replies differ, with a description of it in each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    pub aspect: &'static str,
    pub expected: String,
    pub actual: String,
}

impl Difference {
    fn between<T: fmt::Debug + PartialEq>(
        aspect: &'static str,
        expected: T,
        actual: T,
    ) -> Option<Difference> {
        let describe = |value: &T| format!("{value:?}");
        (expected != actual).then(|| Difference {
            aspect,
            expected: describe(&expected),
            actual: describe(&actual),
        })
    }
}

impl Reply {
    pub fn sqlstate(&self) -> Option<&str> {
        self.error.as_ref().map(|error| error.sqlstate.as_str())
    }

    /// Returns the first value of the last result, or `None` if there is none or it is NULL.
    pub fn value(&self) -> Option<&str> {
        self.results.last()?.rows.first()?.first()?.as_deref()
    }

    /// Returns the first difference from `actual` that SQL does not allow, taking this reply as
    /// correct. With [`Comparison::SequenceValue`], the actual value may be larger.
    pub fn difference(&self, actual: &Reply, comparison: Comparison) -> Option<Difference> {
        let is_row_error = |reply: &Reply| {
            let state = reply.sqlstate().unwrap_or_default();
            let is_policy = |error: &SqlError| error.message.contains("row-level security policy");
            ROW_ERROR_CLASSES.iter().any(|class| state.starts_with(class))
                || reply.error.as_ref().is_some_and(is_policy)
        };
        if self.sqlstate() != actual.sqlstate() && !(is_row_error(self) && is_row_error(actual)) {
            let (expected, actual) = (self.to_string(), actual.to_string());
            return Some(Difference { aspect: "outcome", expected, actual });
        }
        let notifications = |reply: &Reply| sorted(reply.notifications.clone());
        Difference::between("transaction status", self.status as char, actual.status as char)
            .or_else(|| {
                Difference::between("notifications", notifications(self), notifications(actual))
            })
            .or_else(|| self.error.is_none().then(|| self.result_difference(actual, comparison))?)
    }

    fn result_difference(&self, actual: &Reply, comparison: Comparison) -> Option<Difference> {
        let number = |reply: &Reply| reply.value()?.parse::<i64>().ok();
        let numbers = number(self).zip(number(actual));
        if comparison == Comparison::SequenceValue && numbers.is_some_and(|(low, high)| low <= high)
        {
            return None;
        }
        let mut pairs = self.results.iter().zip(&actual.results);
        Difference::between("number of results", self.results.len(), actual.results.len()).or_else(
            || pairs.find_map(|(expected, actual)| expected.difference(actual, comparison)),
        )
    }
}

impl ResultSet {
    fn difference(&self, actual: &ResultSet, comparison: Comparison) -> Option<Difference> {
        if let Some(difference) = Difference::between("columns", self.shape(), actual.shape()) {
            return Some(difference);
        }
        let (expected_rows, actual_rows) = (self.comparable_rows(), actual.comparable_rows());
        let missing = surplus(&expected_rows, &actual_rows);
        let unexpected = surplus(&actual_rows, &expected_rows);
        if !missing.is_empty() || !unexpected.is_empty() {
            let describe = |all: &[Row], own: &[Row]| {
                format!("{} rows, of which only here: {}", all.len(), format_rows(own))
            };
            let (expected, actual) =
                (describe(&expected_rows, &missing), describe(&actual_rows, &unexpected));
            let aspect = match (missing.as_slice(), unexpected.as_slice()) {
                ([], _) => "additional rows",
                ([first], [second]) if are_close_numbers(first, second) => "last digits",
                _ => "rows",
            };
            return Some(Difference { aspect, expected, actual });
        }
        if comparison == Comparison::Ordered && expected_rows != actual_rows {
            let same = expected_rows.iter().zip(&actual_rows).take_while(|(a, b)| a == b).count();
            let describe =
                |rows: &[Row]| format!("from row {}: {}", same + 1, format_rows(&rows[same..]));
            let (expected, actual) = (describe(&expected_rows), describe(&actual_rows));
            return Some(Difference { aspect: "row order", expected, actual });
        }
        // A modifier may be absent, because PostgreSQL derives some only by folding constants.
        let mut modifiers = self.modifiers.iter().zip(&actual.modifiers);
        if modifiers.any(|(expected, actual)| expected != actual && *actual != -1) {
            return Difference::between("type modifiers", &self.modifiers, &actual.modifiers);
        }
        Difference::between("command tag", &self.tag, &actual.tag)
    }

    /// Returns the names and types of the columns, with one OID for all user-defined types.
    /// `int4[]` counts as one, because Basalt describes an array of a domain by its base type.
    fn shape(&self) -> Vec<(&str, u32)> {
        const FIRST_USER_OID: u32 = 16384;
        const INT4_ARRAY_OID: u32 = 1007;
        let class =
            |oid| if oid == INT4_ARRAY_OID { FIRST_USER_OID } else { FIRST_USER_OID.min(oid) };
        self.columns.iter().map(|(name, oid)| (name.as_str(), class(*oid))).collect()
    }

    /// Returns the rows with each value that came from a sequence replaced by the number of its
    /// occurrences. The values themselves depend on row order and gaps, but must be distinct.
    fn comparable_rows(&self) -> Vec<Row> {
        let mut rows = self.rows.clone();
        let names = self.columns.iter().map(|(name, _)| name).enumerate();
        for (at, _) in names.filter(|(_, name)| name.starts_with(SERIAL_PREFIX)) {
            for value in rows.iter_mut().filter_map(|row| row.get_mut(at)?.as_mut()) {
                let is_same = |row: &&Row| row.get(at).and_then(Option::as_ref) == Some(&*value);
                *value = format!("occurs {}x", self.rows.iter().filter(is_same).count());
            }
        }
        rows
    }
}

/// Returns whether each row is one number, and the two agree in about 14 significant digits.
fn are_close_numbers(first: &Row, second: &Row) -> bool {
    let number = |row: &Row| match row.as_slice() {
        [Some(text)] => text.parse::<f64>().ok(),
        _ => None,
    };
    number(first).zip(number(second)).is_some_and(|(a, b)| (a - b).abs() < 1e-14 * a.abs())
}

fn sorted<T: Ord>(mut items: Vec<T>) -> Vec<T> {
    items.sort_unstable();
    items
}

/// Returns the multiset difference of `rows` and `others`, sorted.
fn surplus(rows: &[Row], others: &[Row]) -> Vec<Row> {
    let mut others = sorted(others.iter().collect()).into_iter().peekable();
    let is_unmatched = |row: &&Row| {
        while others.next_if(|other| other < row).is_some() {}
        others.next_if_eq(row).is_none()
    };
    sorted(rows.iter().collect()).into_iter().filter(is_unmatched).cloned().collect()
}

fn format_rows(rows: &[Row]) -> String {
    let format_row = |row: &Row| {
        let values: Vec<&str> =
            row.iter().map(|value| value.as_deref().unwrap_or("NULL")).collect();
        format!("({})", values.join(", ").replace('\n', "\\n"))
    };
    let shown: Vec<String> = rows.iter().take(ROWS_SHOWN).map(format_row).collect();
    match rows.len() {
        0 => "none".to_owned(),
        1..=ROWS_SHOWN => shown.join(" "),
        _ => format!("{} ...", shown.join(" ")),
    }
}

/// Summarizes the reply in one line: its error, or its command tags and any single row.
impl Display for Reply {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if let Some(error) = &self.error {
            return write!(f, "ERROR {}: {}", error.sqlstate, error.message);
        }
        let summary = |result: &ResultSet| match result.rows.len() {
            1 => format!("{} {}", result.tag, format_rows(&result.rows)),
            _ => result.tag.clone(),
        };
        f.write_str(&self.results.iter().map(summary).collect::<Vec<_>>().join(", "))
    }
}
