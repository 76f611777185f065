//! Records workload requests and their outcomes in a history.

use super::{ListStep, Reply, Request};
use crate::history::{Atom, Function, History, OperationId, Outcome, Step};

impl Request {
    /// Records in `history` that the client `process` invoked this request at `time_ns`. Returns
    /// the operation ID with which to record the completion.
    pub fn invoke(&self, history: &mut History, process: i64, time_ns: i64) -> OperationId {
        history.invoke(Atom::from(process), time_ns, self.function(), &self.steps())
    }

    /// Records in `history` that this request, invoked as operation `id`, completed at `time_ns`
    /// with `outcome`. `reply` supplies the read results. It must match the request, and is ignored
    /// unless `outcome` is `Ok`.
    pub fn complete(
        &self,
        history: &mut History,
        id: OperationId,
        time_ns: i64,
        outcome: Outcome,
        reply: &Reply,
    ) {
        match reply {
            Reply::Done => history.complete(id, time_ns, outcome, &self.steps()),
            Reply::Value(value) => {
                let value = Some(value.map_or(Atom::NIL, Atom::from));
                let steps = self.steps().into_iter().map(|step| match step {
                    Step::Read { key, .. } => Step::Read { key, value },
                    other => other,
                });
                history.complete(id, time_ns, outcome, &steps.collect::<Vec<_>>());
            }
            Reply::Lists(lists) => {
                let lists: Vec<Vec<Atom>> = lists.iter().map(|list| atoms(list)).collect();
                let mut lists = lists.iter();
                let steps = self.steps().into_iter().map(|step| match step {
                    Step::Read { key, .. } => {
                        let elements = lists.next().expect("there is a list for each read");
                        Step::ReadList { key, elements }
                    }
                    other => other,
                });
                history.complete(id, time_ns, outcome, &steps.collect::<Vec<_>>());
            }
            Reply::Balances(balances) => {
                let steps = balances.iter().map(|&(account, balance)| Step::Read {
                    key: Atom::from(account),
                    value: Some(Atom::from(balance)),
                });
                history.complete(id, time_ns, outcome, &steps.collect::<Vec<_>>());
            }
            Reply::Elements(elements) => {
                let step = Step::ReadList { key: Atom::NIL, elements: &atoms(elements) };
                history.complete(id, time_ns, outcome, &[step]);
            }
        }
    }

    /// Returns a read-only request and its reply that stand for the reads of this list transaction
    /// after it rolled back, or `None` if it read nothing. `lists` holds the results of the reads
    /// that completed. The transaction's own appends are removed from them.
    pub fn rolled_back_reads(&self, lists: &[Vec<i64>]) -> Option<(Request, Reply)> {
        let Request::Lists(steps) = self else { return None };
        let keys = steps.iter().filter_map(|step| match step {
            ListStep::Read { key } => Some(*key),
            ListStep::Append { .. } => None,
        });
        let external = |(key, list): (i64, &Vec<i64>)| {
            let is_external = |&value: &i64| !steps.contains(&ListStep::Append { key, value });
            (ListStep::Read { key }, list.iter().copied().filter(is_external).collect::<Vec<_>>())
        };
        let (reads, lists): (Vec<_>, Vec<_>) = keys.zip(lists).map(external).unzip();
        (!reads.is_empty()).then_some((Request::Lists(reads), Reply::Lists(lists)))
    }

    /// Returns whether the request is read-only, in which case an unknown outcome can be treated as
    /// a failure.
    pub fn is_read(&self) -> bool {
        match self {
            Request::Read { .. } | Request::ReadBalances | Request::ReadSet => true,
            Request::Lists(steps) => steps.iter().all(|step| matches!(step, ListStep::Read { .. })),
            _ => false,
        }
    }

    fn function(&self) -> Function {
        match self {
            Request::Read { .. } | Request::ReadBalances | Request::ReadSet => Function::Read,
            Request::Write { .. } => Function::Write,
            Request::CompareAndSet { .. } => Function::CompareAndSet,
            Request::Lists(_) => Function::Transaction,
            Request::Transfer { .. } => Function::Transfer,
            Request::Add { .. } => Function::Add,
        }
    }

    /// Returns the request's steps, without read results.
    fn steps(&self) -> Vec<Step<'static>> {
        let atom = |number: &i64| Atom::from(*number);
        match self {
            Request::Read { key } => vec![Step::Read { key: atom(key), value: None }],
            Request::ReadBalances | Request::ReadSet => {
                vec![Step::Read { key: Atom::NIL, value: None }]
            }
            Request::Write { key, value } => {
                vec![Step::Write { key: atom(key), value: atom(value) }]
            }
            Request::CompareAndSet { key, old, new } => {
                vec![Step::CompareAndSet { key: atom(key), old: atom(old), new: atom(new) }]
            }
            Request::Lists(steps) => steps
                .iter()
                .map(|step| match step {
                    ListStep::Read { key } => Step::Read { key: atom(key), value: None },
                    ListStep::Append { key, value } => {
                        Step::Append { key: atom(key), value: atom(value) }
                    }
                })
                .collect(),
            Request::Transfer { from, to, amount } => vec![
                Step::Debit { key: atom(from), amount: atom(amount) },
                Step::Credit { key: atom(to), amount: atom(amount) },
            ],
            Request::Add { value } => vec![Step::Append { key: Atom::NIL, value: atom(value) }],
        }
    }
}

fn atoms(numbers: &[i64]) -> Vec<Atom> {
    numbers.iter().copied().map(Atom::from).collect()
}

/// Returns the outcome of an operation whose statement failed: `Fail` if it definitely had no
/// effect, otherwise `Info`.
///
/// `state` is the SQLSTATE, or `None` after a lost connection or a timeout. `may_have_committed` is
/// whether the statement could commit a change, as COMMIT and autocommit statements can.
pub fn outcome_of_error(state: Option<&str>, may_have_committed: bool) -> Outcome {
    /// The SQLSTATE classes and codes which guarantee that the statement had no effect.
    const DEFINITE_FAILURES: [&str; 9] = ["21", "22", "23", "25", "40", "42", "53", "55", "57P03"];
    const COMPLETION_UNKNOWN: &str = "40003";
    let is_definite = |state: &str| {
        state != COMPLETION_UNKNOWN
            && DEFINITE_FAILURES.iter().any(|known| state.starts_with(known))
    };
    match !may_have_committed || state.is_some_and(is_definite) {
        true => Outcome::Fail,
        false => Outcome::Info,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::read::Format;
    use crate::history::write::write_history;

    #[test]
    fn requests_are_written_as_the_checker_reads_them() {
        let lists =
            Request::Lists(vec![ListStep::Append { key: 5, value: 1 }, ListStep::Read { key: 6 }]);
        let operations = [
            (Request::Read { key: 1 }, Reply::Value(None)),
            (Request::Read { key: 1 }, Reply::Value(Some(7))),
            (Request::Write { key: 1, value: 8 }, Reply::Done),
            (Request::CompareAndSet { key: 1, old: 8, new: 9 }, Reply::Done),
            (lists, Reply::Lists(vec![vec![2, 3]])),
            (Request::Transfer { from: 0, to: 1, amount: 5 }, Reply::Done),
            (Request::ReadBalances, Reply::Balances(vec![(0, 95), (1, 105)])),
            (Request::Add { value: 4 }, Reply::Done),
            (Request::ReadSet, Reply::Elements(vec![4])),
        ];
        let mut history = History::new();
        for (process, (request, reply)) in (0..).zip(&operations) {
            let id = request.invoke(&mut history, process, 0);
            request.complete(&mut history, id, 0, Outcome::Ok, reply);
        }
        let mut text = Vec::new();
        write_history(&history, Format::Edn, &mut text).unwrap();
        let text = String::from_utf8(text).unwrap();
        let values = text.lines().map(|line| line.split(":f ").nth(1).unwrap());
        let expected = "\
:read, :value [1 nil]}
:read, :value [1 nil]}
:read, :value [1 nil]}
:read, :value [1 7]}
:write, :value [1 8]}
:write, :value [1 8]}
:cas, :value [1 [8 9]]}
:cas, :value [1 [8 9]]}
:txn, :value [[:append 5 1] [:r 6 nil]]}
:txn, :value [[:append 5 1] [:r 6 [2 3]]]}
:transfer, :value {:from 0, :to 1, :amount 5}}
:transfer, :value {:from 0, :to 1, :amount 5}}
:read, :value nil}
:read, :value {0 95, 1 105}}
:add, :value 4}
:add, :value 4}
:read, :value nil}
:read, :value [4]}";
        assert_eq!(values.collect::<Vec<_>>().join("\n"), expected);
    }

    #[test]
    fn rolled_back_reads_omit_own_appends_and_unfinished_reads() {
        let read = |key| ListStep::Read { key };
        let append = ListStep::Append { key: 5, value: 2 };
        let request = Request::Lists(vec![append, read(5), read(6), read(7)]);
        assert_eq!(request.rolled_back_reads(&[]), None);
        assert_eq!(
            request.rolled_back_reads(&[vec![1, 2], vec![1, 2]]),
            Some((Request::Lists(vec![read(5), read(6)]), Reply::Lists(vec![vec![1], vec![1, 2]])))
        );
    }

    #[test]
    fn only_definite_errors_are_recorded_as_failures() {
        for state in ["40001", "40P01", "53200", "57P03", "55P03"] {
            assert_eq!(outcome_of_error(Some(state), true), Outcome::Fail, "{state}");
        }
        for state in [Some("40003"), Some("08007"), Some("57P01"), Some("XX000"), None] {
            assert_eq!(outcome_of_error(state, true), Outcome::Info, "{state:?}");
            assert_eq!(outcome_of_error(state, false), Outcome::Fail, "{state:?} before COMMIT");
        }
    }
}
