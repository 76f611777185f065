//! The calls of `nextval` that share the next request to their sequence's owner.
//!
//! All inserts into a table with a serial key meet at one replica set. An instance therefore sends
//! one request per sequence and turn, and divides the values among its sessions. The request leaves
//! after all of its calls have begun, so values still increase in real time.

use std::collections::BTreeMap;

use basalt_base::{CatalogVersion, SqlResult, TableId};
use basalt_runtime::Resolver;

/// A sequence, the version of its definition, and whether the call may ignore a read-only cluster.
pub type SequenceKey = (TableId, CatalogVersion, bool);

/// A call that waits for at least one value, and at most `count`.
#[derive(Debug)]
pub struct WaitingCall {
    pub(in crate::statements::query) count: u64,
    /// The receiver of the values. It is dropped if the earlier calls have taken all of them.
    pub(in crate::statements::query) resolver: Resolver<SqlResult<Vec<i64>>>,
}

/// The calls for which no request has been sent yet, in the order in which they began.
#[derive(Debug, Default)]
pub struct SequenceCalls(BTreeMap<SequenceKey, Vec<WaitingCall>>);

impl SequenceCalls {
    /// Adds `call`. Returns whether it is the first for `key`, whose caller must start the request.
    pub fn push(&mut self, key: SequenceKey, call: WaitingCall) -> bool {
        let calls = self.0.entry(key).or_default();
        calls.push(call);
        calls.len() == 1
    }

    /// Removes the calls for `key`, and returns those that still wait.
    pub fn take(&mut self, key: SequenceKey) -> Vec<WaitingCall> {
        let mut calls = self.0.remove(&key).unwrap_or_default();
        calls.retain(|call| !call.resolver.is_abandoned());
        calls
    }
}

/// Gives each of `calls` its part of `values`, or their error.
pub fn distribute(calls: Vec<WaitingCall>, values: SqlResult<Vec<i64>>) {
    let mut values = values.map(Vec::into_iter);
    for WaitingCall { count, resolver } in calls {
        match &mut values {
            Ok(rest) if rest.as_slice().is_empty() => {}
            Ok(rest) => resolver.resolve(Ok(rest.take(count as usize).collect())),
            Err(error) => resolver.resolve(Err(error.clone())),
        }
    }
}
