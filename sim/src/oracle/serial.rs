//! The oracle for [shared tables](crate::workload::shared): there must be a serial order of the
//! transactions, consistent with real time, in which a reference database gives the same replies.
//!
//! Commit stamps cannot supply that order. They place a transaction after those whose writes it has
//! read, but not before those that overwrite its reads, and queries have no stamp. The oracle
//! instead searches as a linearizability checker does (Wing and Gong, 1993; Lowe, 2017), with the
//! reference as the model. The order of the replies is nearly always right, so the search rarely
//! backtracks. When it does, it reloads the tables, which are tiny.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use basalt_core::config::InitialLocale;
use basalt_core::types::quote_literal;
use basalt_sqlgen::program::concurrent::{IN_TIER, Workload, tenant_role};
use basalt_sqlgen::program::{Difference, Reply, Request, ResultSet};

use super::Reference;
use crate::workload::shared::{self, Effect, Execution, VIEW};

/// The number of replayed transactions after which the search gives up.
const REPLAYS_MAX: usize = 20_000;

/// The contents of all tables, as the script that loads them.
type State = Rc<str>;

/// The result of a search that has found no violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conclusion {
    Serializable,
    /// There are too many possible orders to try them all.
    Undecided,
}

/// Searches for a serial order of `history`, which clients of `workload` have recorded.
///
/// # Errors
/// Describes the transaction that ends the longest valid order, or a failure of the reference.
pub fn check(
    workload: &Workload,
    history: &[Execution],
    locale: &InitialLocale,
) -> Result<Conclusion, String> {
    let mut reference = Reference::start(&shared::namespace(), false, locale)?;
    for statement in &workload.setup {
        reference.run(&shared::namespace().request(&statement.text.replace(IN_TIER, "")))?;
    }
    // The reference must not share the cluster's access paths and join methods.
    reference.execute(
        "set enable_indexscan = off; set enable_hashjoin = off; set enable_indexonlyscan = off",
    )?;
    let mut pending: Vec<usize> = (0..history.len()).collect();
    pending.retain(|at| !history[*at].is_maintenance());
    pending.sort_by_key(|at| deadline_ns(&history[*at]));
    let mut search = Search {
        workload,
        history,
        reference,
        loaded: None,
        replays: BTreeMap::new(),
        visited: BTreeSet::new(),
        obstacle: (usize::MAX, String::new()),
    };
    let initial = search.dump()?;
    match search.extend(&initial, &pending)? {
        true => Ok(Conclusion::Serializable),
        false if search.replays.len() >= REPLAYS_MAX => Ok(Conclusion::Undecided),
        false => Err(format!("no serial order explains this transaction:\n{}", search.obstacle.1)),
    }
}

fn deadline_ns(execution: &Execution) -> u64 {
    if execution.effect == Effect::Unknown { u64::MAX } else { execution.until_ns }
}

struct Search<'a> {
    workload: &'a Workload,
    history: &'a [Execution],
    reference: Reference,
    /// The state that the reference has, if it is known.
    loaded: Option<State>,
    /// The state to which each execution leads from a state, or the reply that differs.
    replays: BTreeMap<(usize, State), Result<State, String>>,
    visited: BTreeSet<(Vec<usize>, State)>,
    /// The fewest executions that any order has left over, and the mismatch that ended that order.
    obstacle: (usize, String),
}

impl Search<'_> {
    /// Returns whether the executions `pending`, sorted by their deadlines, can follow `state`.
    fn extend(&mut self, state: &State, pending: &[usize]) -> Result<bool, String> {
        let history = self.history;
        let Some(&due) = pending.first().filter(|at| history[**at].effect != Effect::Unknown)
        else {
            return Ok(true);
        };
        if self.replays.len() >= REPLAYS_MAX
            || !self.visited.insert((pending.to_vec(), state.clone()))
        {
            return Ok(false);
        }
        let mut candidates = pending.to_vec();
        candidates.retain(|at| *at == due || history[*at].from_ns < history[due].until_ns);
        candidates.sort_by_key(|at| history[*at].effect != Effect::None);
        for at in candidates {
            let key = (at, state.clone());
            if !self.replays.contains_key(&key) {
                let result = self.replay(state, &history[at])?;
                self.replays.insert(key.clone(), result);
            }
            match self.replays[&key].clone() {
                Ok(next) => {
                    let rest: Vec<usize> =
                        pending.iter().copied().filter(|other| *other != at).collect();
                    let is_valid = self.extend(&next, &rest)?;
                    // Placing a reader later could not help any other transaction.
                    if is_valid || history[at].effect == Effect::None {
                        return Ok(is_valid);
                    }
                }
                Err(mismatch) if at == due && pending.len() < self.obstacle.0 => {
                    self.obstacle = (pending.len(), format!("{}{mismatch}", history[at]));
                }
                Err(_) => {}
            }
        }
        Ok(false)
    }

    /// Runs `execution` from `state`, and returns the next state or the reply that differs.
    fn replay(
        &mut self,
        state: &State,
        execution: &Execution,
    ) -> Result<Result<State, String>, String> {
        if self.loaded.replace(state.clone()).as_ref() != Some(state) {
            self.reference.execute(state)?;
        }
        if execution.is_tenant {
            self.reference.execute(&format!("set role {}", tenant_role(execution.client)))?;
        }
        let (mut mismatch, mut has_committed) = (None, false);
        for (request, actual) in &execution.steps {
            if mismatch.is_some() || actual.is_err() && execution.effect == Effect::None {
                break;
            }
            let expected = self.reference.run(request)?;
            has_committed = expected.status == b'I' && expected.error.is_none();
            let found = difference(request, expected, actual);
            mismatch = found.map(|Difference { aspect, expected, actual }| {
                let replies = format!("  reference: {expected}\n  cluster:   {actual}");
                format!("difference in {aspect} at: {request}\n{replies}")
            });
        }
        self.reference.roll_back()?;
        if execution.is_tenant {
            self.reference.execute("reset role")?;
        }
        Ok(match mismatch {
            Some(mismatch) => {
                self.loaded.take_if(|_| has_committed);
                Err(mismatch)
            }
            None if execution.effect == Effect::None => Ok(state.clone()),
            None => Ok(self.dump()?),
        })
    }

    /// Returns the state of the reference.
    fn dump(&mut self) -> Result<State, String> {
        // Another order can replay a transaction again, with the same marker.
        const UNMARK: &str = "delete from harness_app_.markers";
        let queries = shared::contents(self.workload).join("; ");
        let reply = self.reference.execute(&format!("{queries}; {UNMARK}"))?;
        let (tables, rest) = reply.results.split_at(self.workload.tables.len());
        let mut script = format!("set local session_replication_role = replica; {UNMARK}");
        for (name, rows) in self.workload.tables.iter().zip(tables) {
            script += &format!("; delete from {name}{}", insertion(name, rows));
        }
        let value = rest[0].rows[0][0].as_deref().unwrap_or_default();
        script += &format!("; create or replace view {VIEW} as select {value} as n");
        Ok(self.loaded.insert(script.into()).clone())
    }
}

/// Returns a semicolon and the statement that inserts `rows` into `table`, or an empty string if
/// there are no rows. The text does not depend on their order.
fn insertion(table: &str, rows: &ResultSet) -> String {
    let value = |(value, (column, _)): (&Option<String>, &(String, u32))| match value {
        // The names of all generated columns have this prefix.
        _ if column.starts_with("twice") => "default".to_owned(),
        Some(text) => quote_literal(text),
        None => "null".to_owned(),
    };
    let row = |row: &Vec<_>| row.iter().zip(&rows.columns).map(value).collect::<Vec<_>>().join(",");
    let mut rows: Vec<String> = rows.rows.iter().map(row).collect();
    rows.sort_unstable();
    match rows.is_empty() {
        true => String::new(),
        false => format!("; insert into {table} values ({})", rows.join("),(")),
    }
}

/// Compares two replies to `request`. A lost reply stands for a commit, so `expected` must succeed.
fn difference(
    request: &Request,
    expected: Reply,
    actual: &Result<Reply, String>,
) -> Option<Difference> {
    match actual {
        // A query at READ COMMITTED is replayed outside its block.
        Ok(actual) => {
            Reply { status: actual.status, ..expected }.difference(actual, request.comparison)
        }
        Err(_) => expected.error.is_some().then(|| Difference {
            aspect: "outcome",
            expected: expected.to_string(),
            actual: "success".to_owned(),
        }),
    }
}
