//! The output plugin `test_decoding`, which prints the changes of all tables as text:
//!
//! ```text
//!   BEGIN 1001
//!   table public.pet: INSERT: id[integer]:1 name[text]:'Rex'
//!   COMMIT 1001
//! ```

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult};
use basalt_catalog::catalog::Catalog;
use basalt_cluster::draft_registry::TruncateOptions;
use basalt_pgwire::replication_command::CommandOption;
use basalt_plan::layout_of;
use basalt_session::settings::Settings;
use basalt_types::identifier::quote_identifier;
use basalt_types::replica_identity::ReplicaIdentity;
use basalt_types::schema::{ColumnIndex, TableDef, TableRef};
use basalt_types::{Datum, FormatSettings, RowRef, SqlType, text_format};

use super::output_plugin::{
    Messages, OutputPlugin, RowImages, boolean_option, invalid_option, no_origins, xid,
};
use crate::topology::feed::position::Position;
use crate::topology::feed::reader::Change;

/// The options of `test_decoding` for one stream.
pub struct TextDecoding {
    has_xids: bool,
    has_timestamps: bool,
    style: FormatSettings,
}

impl TextDecoding {
    /// Starts the plugin with the client's `options`, or fails with `22023` or `0A000`.
    pub fn new(options: &[CommandOption], settings: &Settings) -> SqlResult<TextDecoding> {
        let style = settings.text_style().clone();
        let mut plugin = TextDecoding { has_xids: true, has_timestamps: false, style };
        for option in options {
            match (option.0.as_str(), boolean_option(option)) {
                ("include-xids", is_on) => plugin.has_xids = is_on?,
                ("include-timestamp", is_on) => plugin.has_timestamps = is_on?,
                ("only-local", Ok(true)) => return Err(no_origins()),
                ("include-rewrites", Ok(true)) => {
                    return Err(SqlError::unsupported("decoding table rewrites"));
                }
                (
                    "force-binary" | "include-rewrites" | "only-local" | "skip-empty-xacts"
                    | "stream-changes",
                    is_on,
                ) => drop(is_on?),
                (name, _) => {
                    let value = option.1.as_deref().unwrap_or("(null)");
                    return Err(invalid_option(format!(
                        "option \"{name}\" = \"{value}\" is unknown"
                    )));
                }
            }
        }
        Ok(plugin)
    }

    fn boundary(&self, word: &str, group: Position) -> String {
        if self.has_xids { format!("{word} {}", xid(group)) } else { word.to_owned() }
    }

    /// Prints all columns of the new `row`, or the columns `key` of an old one unless they are
    /// null.
    fn print_row(
        &self,
        table: &TableDef,
        row: &[u8],
        key: Option<&[ColumnIndex]>,
    ) -> SqlResult<String> {
        let layout = layout_of(table);
        let (row, mut text) = (RowRef::new(&layout, row)?, String::new());
        for (at, column) in (0_u16..).zip(&table.columns).filter(|(_, column)| !column.hidden) {
            let value = row.datum(usize::from(at))?;
            if key.is_none_or(|key| key.contains(&at) && !value.is_null()) {
                let ty =
                    column.domain.as_ref().map_or(column.ty.sql_name(), |of| (&of.name).into());
                let (name, value) =
                    (quote_identifier(&column.name), self.literal(column.ty, &value));
                text += &format!(" {name}[{ty}]:{value}");
            }
        }
        Ok(text)
    }

    fn literal(&self, ty: SqlType, value: &Datum) -> String {
        let text = text_format::to_string_in(ty, value, &self.style);
        match (value, &*ty.name()) {
            (Datum::Null, _) => "null".to_owned(),
            (Datum::Bool(value), _) => value.to_string(),
            (_, "int2" | "int4" | "int8" | "oid" | "float4" | "float8" | "numeric") => text,
            (_, "bit" | "varbit") => format!("B'{text}'"),
            _ => format!("'{}'", text.replace('\'', "''")),
        }
    }
}

impl OutputPlugin for TextDecoding {
    fn begin(&self, group: Position) -> Vec<u8> {
        self.boundary("BEGIN", group).into_bytes()
    }

    fn commit(&self, group: Position) -> Vec<u8> {
        let mut text = self.boundary("COMMIT", group);
        if self.has_timestamps {
            let time = Datum::Timestamp(group.time());
            let time = text_format::to_string_in(SqlType::TimestampTz, &time, &self.style);
            text += &format!(" (at {time})");
        }
        text.into_bytes()
    }

    fn change(&mut self, _: &Arc<Catalog>, change: &Change, out: &mut Messages) -> SqlResult<()> {
        let table = &*change.table;
        let identity = table.identity_columns();
        let print_key = |row| identity.as_ref().map(|key| self.print_row(table, row, Some(key)));
        let text = match RowImages::of(change)? {
            RowImages::Insert(new) => format!("INSERT:{}", self.print_row(table, new, None)?),
            RowImages::Update(old, new) => {
                let old = old.and_then(print_key).transpose()?;
                let key = print_key(new).transpose()?;
                let is_full = table.replica_identity == ReplicaIdentity::Full;
                let new = self.print_row(table, new, None)?;
                match old.filter(|old| is_full || Some(old) != key.as_ref()) {
                    Some(old) => format!("UPDATE: old-key:{old} new-tuple:{new}"),
                    None => format!("UPDATE:{new}"),
                }
            }
            RowImages::Delete(old) => {
                format!(
                    "DELETE:{}",
                    print_key(old).transpose()?.as_deref().unwrap_or(" (no-tuple-data)")
                )
            }
        };
        out.change = format!("table {}: {text}", qualified_name(table)).into_bytes();
        Ok(())
    }

    fn truncate(
        &mut self,
        _: &Arc<Catalog>,
        tables: &[TableRef],
        options: TruncateOptions,
        out: &mut Messages,
    ) -> SqlResult<()> {
        let names: Vec<String> = tables.iter().map(|table| qualified_name(table)).collect();
        let flags = match options {
            TruncateOptions { restart_identity: true, cascade: true } => "restart_seqs cascade",
            TruncateOptions { restart_identity: true, .. } => "restart_seqs",
            TruncateOptions { cascade: true, .. } => "cascade",
            _ => "(no-flags)",
        };
        out.change = format!("table {}: TRUNCATE: {flags}", names.join(", ")).into_bytes();
        Ok(())
    }
}

fn qualified_name(table: &TableDef) -> String {
    format!("{}.{}", quote_identifier(&table.schema), quote_identifier(&table.name))
}
