//! The syntax trees of the statements that define publications and subscriptions.

use basalt_ast::Expr;

use crate::ast::RoleName;
use crate::identifiers::QualifiedName;

/// An option in parentheses: its name, and its value unless that is omitted.
pub type ReplicationOption = (String, Option<String>);

/// A statement about publications or a subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicationStmt {
    Publication { name: String, action: PublicationAction, options: Vec<ReplicationOption> },
    DropPublications { names: Vec<String>, if_exists: bool },
    Subscription { name: String, action: SubscriptionAction, options: Vec<ReplicationOption> },
}

/// The change that a statement makes to a publication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PublicationAction {
    Create { has_all_tables: bool, objects: Vec<PublicationObject> },
    SetOptions,
    Add(Vec<PublicationObject>),
    Set(Vec<PublicationObject>),
    Remove(Vec<PublicationObject>),
    Describe(DescribeAction),
}

/// An action that publications and subscriptions have in common.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DescribeAction {
    OwnerTo(RoleName),
    RenameTo(String),
    Comment(Option<String>),
}

/// An element of the list after `FOR`, `ADD`, `SET` or `DROP`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PublicationObject {
    Table {
        name: QualifiedName,
        columns: Option<Vec<String>>,
        filter: Option<Box<Expr>>,
    },
    /// `TABLES IN SCHEMA`, with `None` for `CURRENT_SCHEMA`.
    Schema(Option<String>),
}

/// The change that a statement makes to a subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubscriptionAction {
    Create { connection: String, publications: Vec<String> },
    SetConnection(String),
    SetPublications(Vec<String>),
    AddPublications(Vec<String>),
    DropPublications(Vec<String>),
    RefreshPublications,
    RefreshSequences,
    SetEnabled(bool),
    SetOptions,
    Skip,
    Describe(DescribeAction),
    Drop { if_exists: bool },
}
