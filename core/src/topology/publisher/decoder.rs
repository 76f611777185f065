//! Passes the events of a slot's database through its output plugin.

use std::sync::{Arc, Weak};

use basalt_base::{DatabaseId, SqlError, SqlResult, SqlState};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::replication::is_decodable;
use basalt_cluster::draft_registry::TruncateOptions;
use basalt_cluster::slots::TEXT_PLUGIN;
use basalt_pgwire::replication_command::CommandOption;
use basalt_session::SessionContext;
use basalt_types::schema::{TableDef, TableRef};

use super::output_plugin::{MessageSink, Messages, OutputPlugin};
use super::pgoutput::PgOutput;
use super::text_decoding::TextDecoding;
use crate::topology::feed::position::Position;
use crate::topology::feed::reader::Change;

/// The number of changes that are decoded between two chances to yield.
pub const CHANGES_PER_STEP: usize = 256;

/// The output plugins that clients can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PluginKind {
    PgOutput,
    TestDecoding,
}

impl PluginKind {
    /// Returns the plugin `name`, or fails with `0A000`.
    pub fn named(name: &str) -> SqlResult<PluginKind> {
        match name {
            "pgoutput" => Ok(PluginKind::PgOutput),
            TEXT_PLUGIN => Ok(PluginKind::TestDecoding),
            _ => {
                let message = format!("output plugin \"{name}\" is not supported");
                Err(SqlError::new(SqlState::FeatureNotSupported, message)
                    .with_hint("Use pgoutput or test_decoding."))
            }
        }
    }
}

/// The conversion of one stream of transactions to messages.
pub struct Decoder {
    plugin: Box<dyn OutputPlugin>,
    database: DatabaseId,
    /// The view of `database` as of the current event.
    catalog: Arc<Catalog>,
    /// The catalog of which that is a view. One from within a transaction has no version of its
    /// own, so they are compared by address.
    whole_catalog: Weak<Catalog>,
    /// The position of the current transaction.
    group: Position,
    /// Whether the start of that transaction has been sent.
    has_begun: bool,
    messages: Messages,
}

impl Decoder {
    /// Starts `plugin` for the session `context`, at the state of the feed that has `catalog`.
    ///
    /// # Errors
    /// The plugin's error for invalid `options`.
    pub fn new(
        plugin: PluginKind,
        options: &[CommandOption],
        context: &SessionContext,
        catalog: &Catalog,
    ) -> SqlResult<Decoder> {
        let settings = &context.settings.borrow();
        let plugin: Box<dyn OutputPlugin> = match plugin {
            PluginKind::PgOutput => Box::new(PgOutput::new(options, settings)?),
            PluginKind::TestDecoding => Box::new(TextDecoding::new(options, settings)?),
        };
        Ok(Decoder {
            plugin,
            database: context.database,
            catalog: Arc::new(catalog.in_database(context.database)),
            whole_catalog: Weak::new(),
            group: Position(0),
            has_begun: false,
            messages: Messages::default(),
        })
    }

    /// Sets the catalog of the events that follow.
    pub fn set_catalog(&mut self, catalog: &Arc<Catalog>) {
        if self.whole_catalog.as_ptr() != Arc::as_ptr(catalog) {
            self.whole_catalog = Arc::downgrade(catalog);
            self.catalog = Arc::new(catalog.in_database(self.database));
        }
    }

    /// Starts the transaction at `group`. Its first message is delayed until it has another one.
    pub fn begin(&mut self, group: Position) {
        (self.group, self.has_begun) = (group, false);
    }

    pub fn changes(&mut self, changes: &[Change], sink: MessageSink<'_>) -> SqlResult<()> {
        for change in changes {
            if self.is_decoded(&change.table) {
                self.plugin.change(&self.catalog, change, &mut self.messages)?;
                self.send(change.position, sink);
            }
        }
        Ok(())
    }

    pub fn truncate(
        &mut self,
        mut tables: Vec<TableRef>,
        options: TruncateOptions,
        position: Position,
        sink: MessageSink<'_>,
    ) -> SqlResult<()> {
        tables.retain(|table| self.is_decoded(table));
        if !tables.is_empty() {
            self.plugin.truncate(&self.catalog, &tables, options, &mut self.messages)?;
            self.send(position, sink);
        }
        Ok(())
    }

    /// Ends the current transaction.
    pub fn commit(&mut self, sink: MessageSink<'_>) {
        if std::mem::take(&mut self.has_begun) {
            sink(self.group.commit_end(), &self.plugin.commit(self.group));
        }
    }

    fn is_decoded(&self, table: &TableDef) -> bool {
        is_decodable(table) && self.catalog.databases.database_of(table.id) == Some(self.database)
    }

    /// Sends the messages of the change at `position`. As in PostgreSQL, the start of a transaction
    /// has the position of its first change.
    fn send(&mut self, position: Position, sink: MessageSink<'_>) {
        if self.messages.change.is_empty() {
            return;
        }
        if !std::mem::replace(&mut self.has_begun, true) {
            sink(position, &self.plugin.begin(self.group));
        }
        self.messages.descriptions.drain(..).for_each(|message| sink(Position(0), &message));
        sink(position, &self.messages.change);
        self.messages.change.clear();
    }
}
