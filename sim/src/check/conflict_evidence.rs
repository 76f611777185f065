//! Checks the row and the transaction that a serialization failure names on the shared tables.

use super::disturbances::Period;
use crate::workload::shared::{Effect, Execution};

/// Checks that each row that an error names had another writer at the time, and that this writer
/// has committed if the error says so. Also checks that no key escapes row-level security.
pub fn check(history: &[Execution]) -> Result<(), String> {
    for (at, failed) in history.iter().enumerate() {
        let Some((_, Err(error))) = failed.steps.last() else { continue };
        let Some((table, id)) = named_row(error) else { continue };
        if failed.is_tenant && matches!(table, "item" | "account") {
            return Err(format!("an error shows a row despite its policy:\n{failed}"));
        }
        // Triggers and clients write these tables in any transaction.
        let covers = |row: &String| {
            matches!(table, "log" | "marker")
                || row.split_once('=').is_some_and(|(name, key)| {
                    name == table && (key == "*" || id.is_none_or(|id| id == key))
                })
        };
        let explains = |other: &Execution| {
            // The server can continue a transaction that its client has given up.
            let is_abandoned = other
                .steps
                .iter()
                .any(|(_, reply)| reply.as_ref().is_err_and(|error| !error.contains("40001")));
            let until_ns = if is_abandoned { u64::MAX } else { other.until_ns };
            let is_maintenance = other.steps[0].0.plain.is_empty();
            let has_outcome =
                other.effect != Effect::None || is_abandoned || !error.contains("that committed");
            let has_written =
                other.steps.iter().flat_map(|(statement, _)| &statement.writes).any(covers);
            Period { from_ns: other.from_ns, until_ns }
                .with_grace()
                .overlaps(Period { from_ns: failed.from_ns, until_ns: failed.until_ns })
                && (is_maintenance || has_outcome && has_written)
        };
        if !history[..at].iter().chain(&history[at + 1..]).any(explains) {
            return Err(format!(
                "no other transaction wrote the row that this error names:\n{failed}"
            ));
        }
    }
    Ok(())
}

/// Returns the table that `error` names, without the suffix of a partition, and the row's key if
/// it gives one.
pub(super) fn named_row(error: &str) -> Option<(&str, Option<&str>)> {
    let (subject, rest) = error.split_once(" of relation \"")?;
    let values = subject
        .split_once("Key (id")
        .or(subject.split_once("Key (k"))
        .and_then(|(_, key)| key.split_once("=("));
    Some((
        rest.split(['"', '_']).next()?,
        values.and_then(|(_, values)| values.split([',', ')']).next()),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::shared::Statement;

    #[test]
    fn named_row_needs_a_writer_with_the_named_outcome() {
        let execution = |row: &str, reply, effect| {
            let statement =
                Statement { text: "x".into(), plain: "x".into(), writes: vec![row.into()] };
            Execution {
                client: 0,
                is_tenant: false,
                from_ns: 1,
                until_ns: 2,
                steps: vec![(statement, reply)],
                effect,
            }
        };
        let error =
            "40001 Key (id)=(3) of relation \"item_1\" was changed by a transaction that committed";
        let accepts = |row, effect| {
            check(&[
                execution("item=3", Err(error.to_owned()), Effect::None),
                execution(row, Ok(Default::default()), effect),
            ])
            .is_ok()
        };
        assert!(accepts("item=3", Effect::Committed) && accepts("item=*", Effect::Unknown));
        assert!(!accepts("item=4", Effect::Committed) && !accepts("seat=3", Effect::Committed));
        assert!(!accepts("item=3", Effect::None));
    }
}
