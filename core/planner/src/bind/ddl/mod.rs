//! Binding of the statements that change the catalog: DDL, roles and privileges. Each becomes a
//! request to the catalog, which makes the checks that depend on other objects.

mod aggregate;
mod alias;
mod alter;
mod alter_distribution;
mod collation;
mod comment;
mod constraint;
mod create_like;
mod create_table;
mod create_table_as;
mod database;
mod dispatch;
mod drop;
mod event_trigger;
mod exclusion;
mod expiry;
mod extension;
mod foreign_key;
mod gin_index;
mod grant;
mod index_options;
mod inlined_calls;
mod partition;
mod partition_recursion;
mod policy;
mod publication;
mod reindex;
mod routine_definition;
mod search_configuration;
mod sequence;
mod storage_parameters;
mod subscription;
mod trigger;
mod truncate;
mod user_type;
mod view;

use std::ops::{Deref, DerefMut};

use super::Binder;

/// The binder of a statement that changes the catalog.
///
/// It dereferences to the statement's [`Binder`], which resolves the names, expressions and queries
/// within a definition. That binder in turn knows nothing of DDL.
pub struct DdlBinder<'b, 'a>(pub &'b mut Binder<'a>);

impl<'a> Deref for DdlBinder<'_, 'a> {
    type Target = Binder<'a>;

    fn deref(&self) -> &Binder<'a> {
        self.0
    }
}

impl<'a> DerefMut for DdlBinder<'_, 'a> {
    fn deref_mut(&mut self) -> &mut Binder<'a> {
        self.0
    }
}
