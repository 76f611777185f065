//! The output plugin `pgoutput`, which sends the changes that a set of publications covers.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;
use std::rc::Rc;
use std::sync::{Arc, Weak};

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::replication::{PublicationDef, PublishedActions};
use basalt_cluster::draft_registry::TruncateOptions;
use basalt_cluster::ring::RingState;
use basalt_expr::Expr;
use basalt_expr::context::with_detached_context;
use basalt_pgwire::Encoding;
use basalt_pgwire::pgoutput::{Column, Message, OldRow, Relation, Value};
use basalt_pgwire::replication_command::CommandOption;
use basalt_plan::layout_of;
use basalt_session::settings::{Settings, split_list};
use basalt_sysviews::pg_catalog::functions::RingFunctions;
use basalt_types::replica_identity::ReplicaIdentity;
use basalt_types::schema::{ColumnDef, ColumnIndex, TableDef, TableRef};
use basalt_types::{Datum, FormatSettings, RowLayout, RowRef, SqlType, binary_format, text_format};
use bytes::Bytes;

use super::output_plugin::{
    Messages, OutputPlugin, RowImages, boolean_option, invalid_option, no_origins, xid,
};
use crate::topology::feed::position::Position;
use crate::topology::feed::reader::Change;

/// The highest version of the protocol. Versions 2 to 4 only add ways to send a transaction before
/// it commits, which a publisher need not use.
const PROTOCOL_MAX: u32 = 4;
/// The lowest OID of a type that subscribers cannot know by its number.
const FIRST_NAMED_TYPE: u32 = 10_000;
/// The maximum number of evaluation steps of a row filter for one row.
const FILTER_STEPS_MAX: u64 = 10_000_000;

/// The state of `pgoutput` for one stream.
pub struct PgOutput {
    publications: Vec<String>,
    format: ValueFormat,
    /// The catalog that `tables` is derived from. One from within a transaction has no version of
    /// its own, so they are compared by address.
    catalog: Weak<Catalog>,
    tables: BTreeMap<TableId, TableOutput>,
    /// The messages that last described each relation to the client.
    described: BTreeMap<u32, Rc<[Message]>>,
}

struct ValueFormat {
    is_binary: bool,
    style: FormatSettings,
    encoding: Encoding,
}

/// The rows that are sent for one kind of change: those that satisfy any of the conditions.
type RowFilter = Vec<Expr>;

/// The part of one table that the publications cover together.
struct TableOutput {
    layout: Arc<RowLayout>,
    /// The columns that are sent, each with whether it is part of the replica identity.
    columns: Vec<(ColumnIndex, bool)>,
    inserts: RowFilter,
    updates: RowFilter,
    deletes: RowFilter,
    sends_truncations: bool,
    /// The OID under which the changes are sent, and the `Type` and `Relation` messages for it.
    relation: u32,
    description: Rc<[Message]>,
}

impl PgOutput {
    /// Starts the plugin with the client's `options`, for a session with `settings`.
    ///
    /// # Errors
    /// `22023` or `42601` for invalid options, and `0A000` for an unknown protocol version.
    pub fn new(options: &[CommandOption], settings: &Settings) -> SqlResult<PgOutput> {
        let (mut protocol, mut publications, mut is_binary) = (0, Vec::new(), false);
        for (at, option) in options.iter().enumerate() {
            if options[..at].iter().any(|(earlier, _)| *earlier == option.0) {
                let message = "conflicting or redundant options";
                return Err(SqlError::new(SqlState::SyntaxError, message));
            }
            match (option.0.as_str(), option.1.as_deref().unwrap_or_default()) {
                ("proto_version", text) => {
                    protocol = text.parse().map_err(|_| invalid_option("invalid proto_version"))?;
                }
                ("publication_names", names) => publications = split_list(names),
                ("binary", _) => is_binary = boolean_option(option)?,
                ("streaming", "parallel") | ("origin", "any") => {}
                ("origin", "none") => return Err(no_origins()),
                // The feed has only committed transactions, and no messages.
                ("streaming" | "two_phase" | "messages", _) => drop(boolean_option(option)?),
                (name, _) => {
                    return Err(invalid_option(format!("unrecognized pgoutput option: {name}")));
                }
            }
        }
        check_protocol(protocol)?;
        if publications.is_empty() {
            return Err(invalid_option("publication_names parameter missing"));
        }
        let (style, encoding) = (settings.text_style().clone(), settings.client_encoding());
        // Only the text format can be converted for every type, and each value names its format.
        let format = ValueFormat { is_binary: is_binary && !encoding.converts(), style, encoding };
        let (tables, described) = Default::default();
        Ok(PgOutput { publications, format, catalog: Weak::new(), tables, described })
    }

    /// Adds `table` to `self.tables` unless it is there for `catalog`.
    fn load(&mut self, catalog: &Arc<Catalog>, table: &TableDef) -> SqlResult<()> {
        if self.catalog.as_ptr() != Arc::as_ptr(catalog) {
            self.catalog = Arc::downgrade(catalog);
            self.tables.clear();
            self.described.retain(|id, _| catalog.by_id(TableId(*id)).is_some());
        }
        if let Entry::Vacant(entry) = self.tables.entry(table.id) {
            let find = |name: &String| find_publication(catalog, name);
            let publications = self.publications.iter().map(find).collect::<SqlResult<Vec<_>>>()?;
            entry.insert(TableOutput::new(catalog, &publications, table)?);
        }
        Ok(())
    }

    /// Appends the description of `table`, which has been loaded, unless the client has it.
    fn describe(&mut self, table: &TableDef, out: &mut Messages) -> SqlResult<()> {
        let TableOutput { relation, description, .. } = &self.tables[&table.id];
        let known = self.described.insert(*relation, description.clone());
        if known.is_none_or(|known| !Rc::ptr_eq(&known, description) && known != *description) {
            description.iter().try_for_each(|message| self.format.check_names(message))?;
            out.descriptions.extend(description.iter().map(encode));
        }
        Ok(())
    }

    fn send(
        &mut self,
        catalog: &Arc<Catalog>,
        table: &TableDef,
        rows: RowImages<'_>,
        out: &mut Messages,
    ) -> SqlResult<()> {
        self.load(catalog, table)?;
        let output = &self.tables[&table.id];
        let Some(rows) = output.filter(rows)? else { return Ok(()) };
        output.message(catalog, table, rows, &self.format)?.encode(&mut out.change);
        self.describe(table, out)
    }
}

impl OutputPlugin for PgOutput {
    fn begin(&self, group: Position) -> Vec<u8> {
        let (commit_lsn, time) = (group.commit().0, group.time());
        encode(&Message::Begin { commit_lsn, time, xid: xid(group) })
    }

    fn commit(&self, group: Position) -> Vec<u8> {
        let (commit_lsn, end_lsn) = (group.commit().0, group.commit_end().0);
        encode(&Message::Commit { commit_lsn, end_lsn, time: group.time() })
    }

    fn change(
        &mut self,
        catalog: &Arc<Catalog>,
        change: &Change,
        out: &mut Messages,
    ) -> SqlResult<()> {
        let (table, rows) = (&*change.table, RowImages::of(change)?);
        self.load(catalog, table)?;
        let is_published = !self.tables[&table.id].columns.is_empty();
        let has_identity =
            table.replica_identity == ReplicaIdentity::Full || table.identity_index().is_some();
        let replica_identity = match rows {
            RowImages::Update(None, _) if table.logs_old_rows() => ReplicaIdentity::Default,
            RowImages::Update(Some(_), _) | RowImages::Delete(_)
                if is_published && !has_identity =>
            {
                ReplicaIdentity::Full
            }
            _ => return self.send(catalog, table, rows, out),
        };
        // The table was published after the write, or the old row is unreadable.
        let before = TableDef { replica_identity, ..table.clone() };
        self.tables.remove(&table.id);
        let sent = self.send(catalog, &before, rows, out);
        self.tables.remove(&table.id);
        sent
    }

    fn truncate(
        &mut self,
        catalog: &Arc<Catalog>,
        tables: &[TableRef],
        TruncateOptions { cascade, restart_identity }: TruncateOptions,
        out: &mut Messages,
    ) -> SqlResult<()> {
        let mut relations = Vec::new();
        for table in tables {
            self.load(catalog, table)?;
            if self.tables[&table.id].sends_truncations {
                self.describe(table, out)?;
                relations.push(table.id.0);
            }
        }
        if !relations.is_empty() {
            Message::Truncate { relations, cascade, restart_identity }.encode(&mut out.change);
        }
        Ok(())
    }
}

/// Returns the publication `name`.
///
/// # Errors
/// `42704` if it does not exist. `0A000` if it has `publish_schema`, because the tables of such a
/// publication need no replica identity, and only their net changes are recorded.
fn find_publication<'a>(catalog: &'a Catalog, name: &str) -> SqlResult<&'a PublicationDef> {
    let Some(def) = catalog.replication.publication(name) else {
        let message = format!("publication \"{name}\" does not exist");
        return Err(SqlError::new(SqlState::UndefinedObject, message));
    };
    if def.publishes_schema {
        let message = format!("publication \"{name}\" can be read only by a live copy");
        return Err(SqlError::new(SqlState::FeatureNotSupported, message)
            .with_hint("Use a publication without publish_schema."));
    }
    Ok(&**def)
}

impl TableOutput {
    /// Combines what `publications` cover of `table`. Fails with `0A000` if their column lists
    /// differ.
    fn new(
        catalog: &Catalog,
        publications: &[&PublicationDef],
        table: &TableDef,
    ) -> SqlResult<TableOutput> {
        let all = publications
            .iter()
            .filter_map(|def| Some((def.actions, catalog.coverage(def, table)?)));
        let all: Vec<_> = all.collect();
        // Of the names under which a partition is published, the one closest to the root counts.
        let targets = all.iter().map(|(_, of)| of.published_as);
        let target = targets.min_by_key(|of| of.partitioning.ancestors.len()).unwrap_or(table);
        let entries = || all.iter().filter(|(_, of)| of.published_as.id == target.id);
        let filter = |has_action: fn(&PublishedActions) -> bool| -> RowFilter {
            let entries = entries().filter(|(actions, _)| has_action(actions));
            let mut filter: RowFilter =
                entries.map(|(_, of)| of.condition().unwrap_or_else(|| Expr::bool(true))).collect();
            if filter.is_empty() && all.iter().any(|(actions, _)| has_action(actions)) {
                filter.push(Expr::bool(true));
            }
            filter
        };
        let mut lists = entries().map(|(_, of)| of.columns());
        let columns = lists.next().unwrap_or_default();
        if lists.any(|other| other != columns) {
            let message = format!(
                "cannot use different column lists for table \"{}.{}\" in different publications",
                table.schema, table.name
            );
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        let identity = table.identity_columns();
        let is_key = |at: &ColumnIndex| identity.as_ref().is_some_and(|key| key.contains(at));
        let columns: Vec<_> = columns.into_iter().map(|at| (at, is_key(&at))).collect();
        Ok(TableOutput {
            layout: layout_of(table),
            relation: target.id.0,
            description: description(catalog, table, target, &columns).into(),
            columns,
            inserts: filter(|actions| actions.insert),
            updates: filter(|actions| actions.update),
            deletes: if identity.is_some() { filter(|actions| actions.delete) } else { Vec::new() },
            sends_truncations: target.id == table.id && all.iter().any(|(of, _)| of.truncate),
        })
    }

    /// Returns what remains of a change after the row filters. An update of a row that enters or
    /// leaves them becomes an insert or a delete.
    fn filter<'a>(&self, rows: RowImages<'a>) -> SqlResult<Option<RowImages<'a>>> {
        Ok(match rows {
            RowImages::Insert(new) => self.matches(&self.inserts, new)?.then_some(rows),
            RowImages::Delete(old) => self.matches(&self.deletes, old)?.then_some(rows),
            RowImages::Update(None, new) => self.matches(&self.updates, new)?.then_some(rows),
            RowImages::Update(Some(old), new) => {
                match (self.matches(&self.updates, old)?, self.matches(&self.updates, new)?) {
                    (true, true) => Some(rows),
                    (true, false) => Some(RowImages::Delete(old)),
                    (false, true) => Some(RowImages::Insert(new)),
                    (false, false) => None,
                }
            }
        })
    }

    fn matches(&self, filter: &RowFilter, row: &[u8]) -> SqlResult<bool> {
        if filter.iter().any(|of| matches!(of, Expr::Constant { value: Datum::Bool(true), .. })) {
            return Ok(true);
        }
        let row = RowRef::new(&self.layout, row)?;
        for condition in filter {
            let value = with_detached_context(FILTER_STEPS_MAX, |of| condition.eval(&row, of))?;
            if matches!(value, Datum::Bool(true)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn message(
        &self,
        catalog: &Arc<Catalog>,
        table: &TableDef,
        rows: RowImages<'_>,
        format: &ValueFormat,
    ) -> SqlResult<Message> {
        let (relation, is_full) = (self.relation, table.replica_identity == ReplicaIdentity::Full);
        let old_row =
            |old| self.values(catalog, old, true, format).map(|values| OldRow { is_full, values });
        Ok(match rows {
            RowImages::Insert(new) => {
                Message::Insert { relation, new: self.values(catalog, new, false, format)? }
            }
            RowImages::Update(old, new) => {
                let old = match old {
                    Some(old) if is_full || self.changes_key(old, new)? => Some(old_row(old)?),
                    _ => None,
                };
                Message::Update { relation, old, new: self.values(catalog, new, false, format)? }
            }
            RowImages::Delete(old) => Message::Delete { relation, old: old_row(old)? },
        })
    }

    fn changes_key(&self, old: &[u8], new: &[u8]) -> SqlResult<bool> {
        let (old, new) = (RowRef::new(&self.layout, old)?, RowRef::new(&self.layout, new)?);
        for (at, _) in self.columns.iter().filter(|(_, is_key)| *is_key) {
            if old.raw(usize::from(*at))? != new.raw(usize::from(*at))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the published values of `row`. With `has_only_key`, those outside the replica
    /// identity are null.
    fn values(
        &self,
        catalog: &Arc<Catalog>,
        row: &[u8],
        has_only_key: bool,
        format: &ValueFormat,
    ) -> SqlResult<Vec<Value>> {
        let mut bytes = Vec::with_capacity(2 * row.len());
        let mut ranges = Vec::with_capacity(self.columns.len());
        let row = RowRef::new(&self.layout, row)?;
        for (at, is_key) in &self.columns {
            let (at, start) = (usize::from(*at), bytes.len());
            let value = if has_only_key && !is_key { Datum::Null } else { row.datum(at)? };
            let ty = self.layout.column_type(at).filter(|_| !value.is_null());
            if let Some(ty) = ty {
                format.write(ty, &qualify_names(catalog, ty, value)?, &mut bytes)?;
            }
            ranges.push(ty.map(|_| start..bytes.len()));
        }
        let (bytes, variant) =
            (Bytes::from(bytes), if format.is_binary { Value::Binary } else { Value::Text });
        let value =
            |at: Option<Range<usize>>| at.map_or(Value::Null, |at| variant(bytes.slice(at)));
        Ok(ranges.into_iter().map(value).collect())
    }
}

/// Returns `value` with the current, qualified names of the objects that it refers to. A stored
/// `regclass` or similar value has the name that its writer saw, and subscribers have an empty
/// search path.
fn qualify_names(catalog: &Arc<Catalog>, ty: SqlType, value: Datum) -> SqlResult<Datum> {
    let ty = ty.element().unwrap_or(ty);
    if !ty.is_oid_alias() {
        return Ok(value);
    }
    let mut ring = RingState::new();
    ring.catalog = catalog.clone();
    let names = RingFunctions::for_names(&ring, &[]);
    let qualify = |value: &Datum| Ok(names.with_current_name(ty, value));
    match &value {
        Datum::Array(values) => values.map(qualify).map(Datum::Array),
        value => qualify(value),
    }
}

impl ValueFormat {
    fn write(&self, ty: SqlType, value: &Datum, out: &mut Vec<u8>) -> SqlResult<()> {
        if self.is_binary {
            return binary_format::send(ty, value, out);
        }
        if self.encoding.converts() {
            let text = text_format::to_string_in(ty, value, &self.style);
            out.extend_from_slice(&self.encoding.encode(&text)?);
        } else {
            text_format::write_in(ty, value, &self.style, out);
        }
        Ok(())
    }

    /// Fails with `0A000` if `message` has a name that differs in the client's encoding.
    fn check_names(&self, message: &Message) -> SqlResult<()> {
        let is_ascii = match message {
            Message::Type { schema, name, .. } => schema.is_ascii() && name.is_ascii(),
            Message::Relation(Relation { schema, name, columns, .. }) => {
                columns.iter().map(|of| &of.name).chain([schema, name]).all(|name| name.is_ascii())
            }
            _ => true,
        };
        if is_ascii || !self.encoding.converts() {
            return Ok(());
        }
        let encoding = self.encoding.name();
        Err(SqlError::unsupported(format_args!("replicating a non-ASCII name in {encoding}")))
    }
}

/// Returns the `Type` and `Relation` messages for the `sent` columns of `table`, which is published
/// as `target`.
fn description(
    catalog: &Catalog,
    table: &TableDef,
    target: &TableDef,
    sent: &[(ColumnIndex, bool)],
) -> Vec<Message> {
    let (mut messages, mut columns) = (Vec::new(), Vec::new());
    for (at, is_key) in sent {
        let column = &table.columns[usize::from(*at)];
        let (type_oid, typmod) = match &column.domain {
            Some(domain) => (domain.type_oid(), -1),
            None => (column.ty.info().oid, column.typmod),
        };
        if type_oid >= FIRST_NAMED_TYPE {
            messages.push(type_message(catalog, type_oid, column));
        }
        columns.push(Column { name: column.name.clone(), is_key: *is_key, type_oid, typmod });
    }
    messages.push(Message::Relation(Relation {
        oid: target.id.0,
        schema: target.schema.clone(),
        name: target.name.clone(),
        replica_identity: table.replica_identity.code() as u8,
        columns,
    }));
    messages
}

/// Returns the message that names the type `oid` of `column`. As in PostgreSQL, a domain gets the
/// name of its base type, and `pg_catalog` is sent as an empty name.
fn type_message(catalog: &Catalog, oid: u32, column: &ColumnDef) -> Message {
    let base = column.ty.info();
    let schema = match catalog.types.by_oid(base.oid) {
        Some(def) => def.schema.as_str(),
        None if base.oid < FIRST_NAMED_TYPE => "",
        None => "public",
    };
    Message::Type { oid, schema: schema.to_owned(), name: column.ty.name().into_owned() }
}

fn check_protocol(version: u32) -> SqlResult<()> {
    let supported = match version {
        0 => "1 or higher".to_owned(),
        1..=PROTOCOL_MAX => return Ok(()),
        _ => format!("{PROTOCOL_MAX} or lower"),
    };
    let message =
        format!("client sent proto_version={version} but we only support protocol {supported}");
    Err(SqlError::new(SqlState::FeatureNotSupported, message))
}

fn encode(message: &Message) -> Vec<u8> {
    let mut bytes = Vec::new();
    message.encode(&mut bytes);
    bytes
}
