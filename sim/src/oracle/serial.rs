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

use basalt_core::types::quote_literal;
use basalt_sqlgen::program::{Comparison, Difference, Reply};

use crate::workload::shared::{CONTENTS, Effect, Execution, SharedPlan};

/// The number of replayed transactions after which the search gives up.
const REPLAYS_MAX: usize = 20_000;

/// A session of a superuser in an empty database.
pub trait Database {
    /// Runs `text` as a simple query. Fails if there is no reply.
    fn query(&mut self, text: &str) -> Result<Reply, String>;

    /// Runs `text`, and also fails if the reply is an error.
    fn execute(&mut self, text: &str) -> Result<Reply, String> {
        let reply = self.query(text)?;
        if reply.error.is_none() {
            Ok(reply)
        } else {
            Err(format!("the reference answered {text} with {reply}"))
        }
    }
}

/// The contents of all tables, as the script that loads them.
type State = Rc<str>;

/// The result of a search that has found no violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conclusion {
    Serializable,
    /// There are too many possible orders to try them all.
    Undecided,
}

/// Searches for a serial order of `history` on `reference`.
///
/// # Errors
/// Describes the transaction that ends the longest valid order, or a failure of the reference.
pub fn check(
    plan: &SharedPlan,
    history: &[Execution],
    reference: &mut dyn Database,
) -> Result<Conclusion, String> {
    // The reference must not share the cluster's access paths and join methods.
    reference.execute(
        "set search_path = shared; set enable_indexscan = off; set enable_hashjoin = off;
        set enable_indexonlyscan = off",
    )?;
    for statement in plan.schema.iter().filter(|statement| !statement.plain.is_empty()) {
        reference.execute(&statement.plain)?;
    }
    let mut pending: Vec<usize> = (0..history.len()).collect();
    pending.sort_by_key(|at| deadline_ns(&history[*at]));
    let mut search = Search {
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
    history: &'a [Execution],
    reference: &'a mut dyn Database,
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
            self.reference.execute("set role sim_tenant")?;
        }
        let (mut mismatch, mut status) = (None, b'I');
        for (statement, actual) in &execution.steps {
            if mismatch.is_some()
                || statement.plain.is_empty()
                || actual.is_err() && execution.effect == Effect::None
            {
                break;
            }
            let expected = self.reference.query(&statement.plain)?;
            status = expected.status;
            let (text, found) = (&statement.text, difference(&statement.plain, expected, actual));
            mismatch = found.map(|Difference { aspect, expected, actual }| {
                let replies = format!("  reference: {expected}\n  cluster:   {actual}");
                format!("difference in {aspect} at: {text}\n{replies}")
            });
        }
        if status != b'I' {
            self.reference.execute("rollback")?;
        } else if mismatch.is_some()
            && execution.steps.iter().any(|(statement, _)| !statement.writes.is_empty())
        {
            self.loaded = None;
        }
        if execution.is_tenant {
            self.reference.execute("reset role")?;
        }
        Ok(match mismatch {
            Some(mismatch) => Err(mismatch),
            None if execution.effect == Effect::None => Ok(state.clone()),
            None => Ok(self.dump()?),
        })
    }

    fn dump(&mut self) -> Result<State, String> {
        let mut script = "set local session_replication_role = replica".to_owned();
        for (table, query) in CONTENTS {
            let literal =
                |value: &Option<String>| value.as_deref().map_or("null".to_owned(), quote_literal);
            let rows = self.reference.execute(query)?.results.remove(0).rows;
            let rows: Vec<String> = rows
                .iter()
                .map(|row| row.iter().map(literal).collect::<Vec<_>>().join(","))
                .collect();
            script += &format!("; delete from {table}");
            if !rows.is_empty() {
                script += &format!("; insert into {table} values ({})", rows.join("),("));
            }
        }
        Ok(self.loaded.insert(script.into()).clone())
    }
}

/// Compares two replies to `sql`. If `actual` was lost, it has committed and so must succeed.
fn difference(sql: &str, expected: Reply, actual: &Result<Reply, String>) -> Option<Difference> {
    let is_ordered = sql.starts_with("fetch") || sql.contains("order by") && sql.ends_with(" id");
    let comparison = if is_ordered { Comparison::Ordered } else { Comparison::Unordered };
    match actual {
        // The reference models a view as a table, so only the outcome of its replacement counts.
        Ok(actual) if actual.results.iter().all(|result| result.tag != "CREATE VIEW") => {
            // A query at READ COMMITTED is replayed outside its block.
            Reply { status: actual.status, ..expected }.difference(actual, comparison)
        }
        _ => expected.error.is_some().then(|| Difference {
            aspect: "outcome",
            expected: expected.to_string(),
            actual: "success".to_owned(),
        }),
    }
}
