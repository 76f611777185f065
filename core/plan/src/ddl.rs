//! Plans for schema changes. They use names and positions, because ids are assigned when the
//! statement runs.

use basalt_base::{CatalogVersion, TableId, UserId};
use basalt_catalog::ddl::replication_request::{ReplicationRequest, SubscriptionRequest};
use basalt_catalog::ddl::{CreateTableRequest, DdlRequest};
use basalt_parser::LikeOptions;
pub use basalt_parser::OnCommit;

/// The plan of one DDL statement.
#[derive(Debug, PartialEq, Eq)]
pub struct Ddl {
    /// The command tag.
    pub tag: &'static str,
    /// The request to resolve, or `None` if the statement is a no-op.
    pub request: Option<DdlRequest>,
    /// The notices for the client, such as those for objects skipped by `IF [NOT] EXISTS`.
    pub notices: Vec<String>,
    /// The statements that populate the table afterward, for `CREATE TABLE AS` and materialized
    /// views.
    pub populate: Option<Populate>,
    /// The `ON COMMIT` action if the statement creates a temporary table.
    pub temporary: Option<OnCommit>,
    /// The statement that revokes privileges afterward, for `DROP OWNED`.
    pub revoke: Option<String>,
    /// The statements that afterward rebuild indexes, for `REINDEX` of several tables or for a
    /// replaced function, or that create the objects of an extension. Each runs as the given role,
    /// which has the rights of its table's owner.
    pub rebuilds: Vec<(UserId, String)>,
    /// The statements within `CREATE SCHEMA`, which afterward run in the new schema as its owner.
    pub schema_elements: Vec<String>,
    /// The name of the command if each of the `rebuilds` commits separately.
    pub standalone_rebuilds: Option<&'static str>,
    /// The source and the options of each `LIKE` clause of `CREATE TABLE`, for event triggers.
    pub likes: Vec<(TableId, LikeOptions)>,
}

// A derived `clone` is inline, so each codegen unit that clones a plan would compile its own copy
// of the code that clones every kind of request.
impl Clone for Ddl {
    #[inline(never)]
    fn clone(&self) -> Ddl {
        Ddl {
            tag: self.tag,
            request: self.request.clone(),
            notices: self.notices.clone(),
            populate: self.populate.clone(),
            temporary: self.temporary,
            revoke: self.revoke.clone(),
            rebuilds: self.rebuilds.clone(),
            schema_elements: self.schema_elements.clone(),
            standalone_rebuilds: self.standalone_rebuilds,
            likes: self.likes.clone(),
        }
    }
}

/// The SQL statements that populate a table from a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Populate {
    /// The `DELETE` to run first, or `None` for a new table.
    pub clear: Option<String>,
    /// The `INSERT`, written so that it does not depend on session settings.
    pub insert: String,
    /// The owner of a materialized view, as whom the statements run. `None` for a table.
    pub owner: Option<UserId>,
    /// The materialized view that is refreshed, and its version when the statement was planned.
    pub refreshed: Option<(TableId, CatalogVersion)>,
}

impl Ddl {
    /// Returns whether the statement creates or drops a database, which takes a transaction of its
    /// own.
    pub fn is_standalone(&self) -> bool {
        matches!(self.tag, "CREATE DATABASE" | "DROP DATABASE")
    }

    /// Returns whether generated statements follow the schema change.
    pub fn is_compound(&self) -> bool {
        self.populate.is_some()
            || self.revoke.is_some()
            || !self.rebuilds.is_empty()
            || !self.schema_elements.is_empty()
    }

    /// Returns the request of a statement that administers replication.
    pub fn replication(&self) -> Option<&ReplicationRequest> {
        match &self.request {
            Some(DdlRequest::Replication(request)) => Some(request),
            _ => None,
        }
    }

    /// Returns the request of a subscription statement that may connect to its publisher.
    pub fn publisher_request(&self) -> Option<&SubscriptionRequest> {
        match self.replication()? {
            ReplicationRequest::Subscription(request) if request.needs_publisher() => Some(request),
            _ => None,
        }
    }

    pub fn new(tag: &'static str, request: DdlRequest) -> Ddl {
        Ddl { request: Some(request), ..Ddl::no_op(tag, Vec::new()) }
    }

    /// Creates the plan of a statement that `IF [NOT] EXISTS` skips: it only sends `notice` and the
    /// command tag `tag` to the client.
    pub fn skipped(tag: &'static str, notice: String) -> Ddl {
        Ddl::no_op(tag, vec![notice])
    }

    /// Creates a no-op plan that sends `notices` to the client.
    pub fn no_op(tag: &'static str, notices: Vec<String>) -> Ddl {
        Ddl {
            tag,
            request: None,
            notices,
            populate: None,
            temporary: None,
            revoke: None,
            rebuilds: Vec::new(),
            schema_elements: Vec::new(),
            standalone_rebuilds: None,
            likes: Vec::new(),
        }
    }

    /// Returns a warning for each option that is accepted but has no effect.
    pub fn warnings(&self) -> Vec<String> {
        let Some(DdlRequest::CreateTable(create)) = &self.request else { return Vec::new() };
        let CreateTableRequest { name, unlogged, .. } = create;
        let logged =
            unlogged.then(|| format!("UNLOGGED has no effect: table \"{name}\" is logged"));
        logged.into_iter().collect()
    }
}
