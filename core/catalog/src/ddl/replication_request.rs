//! The DDL requests of logical replication.

use basalt_base::{CatalogVersion, TableId, UserId, wire_enum, wire_struct};

use super::request::ObjectName;
use crate::replication::{PublishedActions, PublishedTable, Secret};

/// A statement that administers replication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicationRequest {
    Publication {
        name: String,
        change: PublicationChange,
    },
    DropPublications {
        names: Vec<String>,
        if_exists: bool,
    },
    Subscription(SubscriptionRequest),
    /// Gives every permanent table and sequence a new version, so that no statement that was
    /// planned earlier can write to it.
    FenceWrites,
}

/// `CREATE PUBLICATION`, or an action of `ALTER PUBLICATION`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PublicationChange {
    Create { has_all_tables: bool, objects: PublishedObjects, options: PublicationOptions },
    SetOptions(PublicationOptions),
    Add(PublishedObjects),
    Set(PublishedObjects),
    Remove(PublishedObjects),
    Describe(Description),
}

/// A change that does not affect the changes that are replicated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Description {
    OwnerTo(UserId),
    RenameTo(String),
    Comment(Option<String>),
}

/// The tables and schemas that a statement lists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PublishedObjects {
    pub tables: Vec<ListedTable>,
    pub schemas: Vec<String>,
}

/// A table with its column list and row filter, which were bound to it at `version`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedTable {
    pub name: ObjectName,
    pub version: CatalogVersion,
    /// The entry, which has no OID yet.
    pub entry: PublishedTable,
}

/// The options of a publication. `None` means that the statement omits one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PublicationOptions {
    pub actions: Option<PublishedActions>,
    pub is_via_root: Option<bool>,
    pub publishes_schema: Option<bool>,
}

/// A change of the subscription `name`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscriptionRequest {
    pub name: String,
    pub change: SubscriptionChange,
    pub options: SubscriptionOptions,
    /// The tables of the publications, once they have been fetched from the publisher.
    pub tables: Option<Vec<ObjectName>>,
}

/// The action of a [`SubscriptionRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubscriptionChange {
    Create {
        connection: Secret,
        publications: Vec<String>,
    },
    SetConnection(Secret),
    SetPublications(Vec<String>),
    AddPublications(Vec<String>),
    DropPublications(Vec<String>),
    RefreshPublications,
    /// `REFRESH SEQUENCES`, which changes no definition.
    RefreshSequences,
    /// `SET (…)`, `ENABLE` or `DISABLE`.
    SetOptions,
    /// `SKIP`, with 0 for `NONE`.
    Skip(u64),
    Describe(Description),
    Drop {
        if_exists: bool,
    },
    /// A report from the worker that has started at `revision`.
    Report {
        revision: u64,
        report: WorkerReport,
    },
}

/// A step of a subscription's worker that the catalog records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkerReport {
    /// The rows of `table` have been copied as of the position `lsn`.
    Copied { table: TableId, lsn: u64 },
    /// The position to skip has been passed.
    Skipped,
    /// An error has occurred, and `disable_on_error` is set.
    Failed,
}

/// The options of a subscription statement. `None` means that it omits one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SubscriptionOptions {
    pub connects: Option<bool>,
    pub creates_slot: Option<bool>,
    pub copies_data: Option<bool>,
    pub refreshes: Option<bool>,
    pub is_enabled: Option<bool>,
    /// The slot's name, which is `Some(None)` for `NONE`.
    pub slot: Option<Option<String>>,
    pub is_binary: Option<bool>,
    pub disables_on_error: Option<bool>,
    pub is_upsert: Option<bool>,
    pub synchronous_commit: Option<String>,
    /// Whether the publisher has reported that a publication has `publish_schema`.
    pub copies_cluster: bool,
}

/// The argument of `ALTER TABLE … REPLICA IDENTITY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IdentityRequest {
    Default,
    Nothing,
    Full,
    Index(String),
}

impl SubscriptionRequest {
    /// Returns whether the statement may have to connect to the publisher.
    pub fn needs_publisher(&self) -> bool {
        match self.change {
            SubscriptionChange::Create { .. }
            | SubscriptionChange::Drop { .. }
            | SubscriptionChange::RefreshPublications
            | SubscriptionChange::RefreshSequences => true,
            SubscriptionChange::SetPublications(_)
            | SubscriptionChange::AddPublications(_)
            | SubscriptionChange::DropPublications(_) => self.options.refreshes != Some(false),
            _ => false,
        }
    }
}

wire_enum!(ReplicationRequest {
    0 = Publication { name, change },
    1 = DropPublications { names, if_exists },
    2 = Subscription(request),
    3 = FenceWrites,
});
wire_enum!(PublicationChange {
    0 = Create { has_all_tables, objects, options },
    1 = SetOptions(options),
    2 = Add(objects),
    3 = Set(objects),
    4 = Remove(objects),
    5 = Describe(description),
});
wire_enum!(Description {
    0 = OwnerTo(owner),
    1 = RenameTo(name),
    2 = Comment(text),
});
wire_struct!(PublishedObjects { tables, schemas });
wire_struct!(ListedTable { name, version, entry });
wire_struct!(PublicationOptions { actions, is_via_root, publishes_schema });
wire_struct!(SubscriptionRequest { name, change, options, tables });
wire_enum!(SubscriptionChange {
    0 = Create { connection, publications },
    1 = SetConnection(connection),
    2 = SetPublications(names),
    3 = AddPublications(names),
    4 = DropPublications(names),
    5 = RefreshPublications,
    6 = RefreshSequences,
    7 = SetOptions,
    8 = Skip(lsn),
    9 = Describe(description),
    10 = Drop { if_exists },
    11 = Report { revision, report },
});
wire_enum!(WorkerReport {
    0 = Copied { table, lsn },
    1 = Skipped,
    2 = Failed,
});
wire_struct!(SubscriptionOptions {
    connects,
    creates_slot,
    copies_data,
    refreshes,
    is_enabled,
    slot,
    is_binary,
    disables_on_error,
    is_upsert,
    synchronous_commit,
    copies_cluster,
});
wire_enum!(IdentityRequest {
    0 = Default,
    1 = Nothing,
    2 = Full,
    3 = Index(name),
});
