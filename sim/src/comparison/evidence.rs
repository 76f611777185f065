//! Asks PostgreSQL for the [`Evidence`] that an accepted difference needs.
//!
//! If PostgreSQL reports a duplicate key where Basalt succeeds, the cause may be the documented
//! order of the checks, or a lost check. The replies cannot tell these apart. PostgreSQL therefore
//! repeats the program up to that statement, and then runs an experiment with the functions in
//! `evidence.sql`. Basalt takes no part in it.

use std::collections::BTreeSet;

use basalt_sqlgen::program::{Namespace, Purpose, Reply, Request, words};

use super::accepted::Evidence;
use super::server::Server;
use super::{Exchange, replay};

/// A row of a table, or of one of its partitions.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Row {
    table: String,
    id: Option<String>,
    text: Option<String>,
}

/// The rows of all tables, as one session sees them.
#[derive(Default)]
struct Contents {
    rows: BTreeSet<Row>,
    /// The rows on which a transaction holds an explicit lock.
    locked: BTreeSet<Row>,
}

/// A difference whose excuse needs evidence.
pub struct Question<'a> {
    pub namespace: &'a Namespace,
    /// The exchanges before the one that differs.
    pub earlier: &'a [Exchange],
    pub request: &'a Request,
    pub expected: &'a Reply,
    pub actual: &'a Reply,
}

impl Question<'_> {
    /// Returns whether `postgres`, a server without the program's objects, gives the `evidence`.
    /// Fails if the experiment itself does.
    pub fn ask(&self, postgres: &mut dyn Server, evidence: Evidence) -> Result<bool, String> {
        postgres.set_up(self.namespace)?;
        postgres.require(&self.query(include_str!("evidence.sql")))?;
        for exchange in self.earlier {
            if exchange.is_first {
                postgres.connect()?;
            }
            let (request, namespace) = (&exchange.request, self.namespace);
            postgres.as_client_of(request, namespace, &mut |server| replay(server, exchange))?;
        }
        match evidence {
            Evidence::ValidKeys => self.leaves_valid_keys(postgres),
            Evidence::OtherRows => self.uses_other_rows(postgres),
        }
    }

    fn query(&self, text: &str) -> Request {
        Request { purpose: Purpose::MultiStatement, ..self.namespace.request(text) }
    }

    fn leaves_valid_keys(&self, postgres: &mut dyn Server) -> Result<bool, String> {
        let message = self.expected.error.as_ref().map(|error| error.message.as_str());
        let index = message.and_then(|text| text.split('"').nth(1)).ok_or("no index is named")?;
        let relax = self.query(&format!("select harness_app_.relax_keys('{index}')"));
        let (reply, _) = postgres.as_client_of(self.request, self.namespace, &mut |server| {
            server.require(&relax)?;
            server.run(self.request)
        })?;
        if let Some(error) = &reply.error {
            // The order of the rows also decides this error, which has an entry of its own.
            return Ok(error.sqlstate == "23503" && error.message.starts_with("insert or update"));
        }
        if self.request.is_from_second_client() {
            // The index cannot be rebuilt while the first client is writing to its table.
            postgres.run(&self.query("rollback"))?;
        }
        let (verified, _) = postgres.run(&self.query("select harness_app_.verify_keys()"))?;
        let is_same = reply.difference(self.actual, self.request.comparison).is_none();
        Ok(is_same && verified.error.is_none())
    }

    fn uses_other_rows(&self, postgres: &mut dyn Server) -> Result<bool, String> {
        let (request, namespace) = (self.request, self.namespace);
        let before = postgres.as_client_of(request, namespace, &mut |server| self.read(server))?;
        let of_first = self.read(postgres)?.rows;
        let mut held: BTreeSet<&Row> = before.rows.difference(&of_first).collect();
        held.extend(&before.locked);
        if self.expected.error.is_none() {
            return Ok(self.additional_ids().all(|id| {
                let is_named = |row: &Row| words(&request.text).any(|word| word == row.table);
                !held.iter().any(|row| row.id == *id && is_named(row))
            }));
        }
        postgres.run(&self.query("rollback"))?;
        let of_second = postgres.as_client_of(request, namespace, &mut |server| {
            server.run(request)?;
            Ok(self.read(server)?.rows)
        })?;
        let new_keys = |rows: &BTreeSet<Row>| -> BTreeSet<(String, Option<String>)> {
            rows.difference(&before.rows).map(|row| (row.table.clone(), row.id.clone())).collect()
        };
        Ok(before.rows.difference(&of_second).all(|row| !held.contains(row))
            && new_keys(&of_first).is_disjoint(&new_keys(&of_second)))
    }

    /// Returns the first value of each row that only Basalt has returned.
    fn additional_ids(&self) -> impl Iterator<Item = &Option<String>> {
        let [expected, actual] = [self.expected, self.actual]
            .map(|reply| Vec::from_iter(reply.results.iter().flat_map(|result| &result.rows)));
        actual.into_iter().filter(move |row| !expected.contains(row)).filter_map(|row| row.first())
    }

    fn read(&self, postgres: &mut dyn Server) -> Result<Contents, String> {
        let reply = postgres.require(&self.query("select * from harness_app_.contents()"))?;
        let mut contents = Contents::default();
        for values in reply.results.into_iter().flat_map(|result| result.rows) {
            let Ok([Some(table), id, text, is_locked]) = <[_; 4]>::try_from(values) else {
                return Err("contents() has returned a malformed row".to_owned());
            };
            let row = Row { table, id, text };
            contents.locked.extend((is_locked.as_deref() == Some("t")).then(|| row.clone()));
            contents.rows.insert(row);
        }
        Ok(contents)
    }
}
