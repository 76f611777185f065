//! Schema changes as names and positions; ids are given when the ring applies them.

use basalt_catalog::ddl::{CreateTableRequest, DdlRequest, ObjectName};
use basalt_types::schema::Engine;

/// One DDL statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ddl {
    /// The command tag.
    pub tag: &'static str,
    /// What the ring is asked for. `None`: there is nothing to do, and a notice says why.
    pub request: Option<DdlRequest>,
    /// For what `IF [NOT] EXISTS` skips.
    pub notices: Vec<String>,
    /// What follows, for `CREATE TABLE AS` and materialized views.
    pub filling: Option<Filling>,
    /// It makes a temporary table.
    pub temporary: Option<OnCommit>,
}

/// What becomes of a temporary table when a transaction commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnCommit {
    PreserveRows,
    DeleteRows,
    Drop,
}

/// How a table gets the rows of a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filling {
    /// The `DELETE` that comes first; none for a new table.
    pub clear: Option<String>,
    /// The `INSERT`, which means the same in every session.
    pub insert: String,
    /// For when that fails: the `DROP` of a new table, or what makes a materialized view unreadable again.
    pub undo: Option<String>,
}

impl Ddl {
    pub fn new(tag: &'static str, request: DdlRequest) -> Ddl {
        Ddl { request: Some(request), ..Ddl::none(tag, Vec::new()) }
    }

    /// `IF [NOT] EXISTS` leaves nothing to do.
    pub fn nothing(tag: &'static str, notice: String) -> Ddl {
        Ddl::none(tag, vec![notice])
    }

    /// Nothing to do, and what the client is told of it.
    pub fn none(tag: &'static str, notices: Vec<String>) -> Ddl {
        Ddl { tag, request: None, notices, filling: None, temporary: None }
    }

    /// The tables of a `TRUNCATE`, and whether their sequences begin anew.
    pub fn truncated(&self) -> Option<(&[ObjectName], bool)> {
        match &self.request {
            Some(DdlRequest::Truncate { tables, restart_identity }) => {
                Some((tables, *restart_identity))
            }
            _ => None,
        }
    }

    /// What the statement asks for and does not get, a sentence each.
    pub fn warnings(&self) -> Vec<String> {
        let Some(DdlRequest::CreateTable(create)) = &self.request else { return Vec::new() };
        let CreateTableRequest { name, unlogged, engine, .. } = create;
        let logged =
            unlogged.then(|| format!("UNLOGGED has no effect: table \"{name}\" is logged"));
        let in_memory = (*engine == Engine::Vinyl)
            .then(|| format!("USING VINYL has no effect: table \"{name}\" is kept in memory"));
        logged.into_iter().chain(in_memory).collect()
    }
}
