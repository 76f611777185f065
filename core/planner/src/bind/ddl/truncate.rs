//! Binding of `TRUNCATE`. Inside a transaction it runs as a `DELETE` on each table, so the tables
//! are ordered to avoid foreign key violations.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::access::Requirement;
use basalt_catalog::ddl::{DdlRequest, ObjectName, check_truncated};
use basalt_parser::Truncate;
use basalt_plan::Ddl;
use basalt_types::privilege::Privileges;
use basalt_types::schema::TableRef;

use super::DdlBinder;

impl DdlBinder<'_, '_> {
    pub(super) fn truncate(&mut self, truncate: &Truncate) -> SqlResult<Ddl> {
        let mut tables: Vec<TableRef> = Vec::with_capacity(truncate.tables.len());
        for (name, is_only) in &truncate.tables {
            let table = self.target(name)?;
            if table.is_partitioned() && *is_only {
                let message = "cannot truncate only a partitioned table";
                return Err(SqlError::new(SqlState::WrongObjectType, message).with_hint(
                    "Do not specify the ONLY keyword, or use TRUNCATE ONLY on the partitions directly.",
                ));
            }
            let partitions = self.descendants(&table);
            for table in [table].into_iter().chain(partitions) {
                if tables.iter().all(|existing| existing.id != table.id) {
                    self.access.write(table.id);
                    tables.push(table);
                }
            }
        }
        let mut notices = Vec::new();
        if truncate.cascade {
            self.add_children(&mut tables, &mut notices);
        }
        let is_listed = |id| tables.iter().any(|table| table.id == id);
        for table in
            tables.iter().filter(|table| !table.partitioning.parent().is_some_and(is_listed))
        {
            self.require(Requirement::Relation(table.id, Privileges::TRUNCATE));
        }
        self.changes.extend(
            tables.iter().map(|table| (table.clone(), crate::bind::dml::DmlKind::Truncate)),
        );
        let tables = children_first(tables);
        let name = |table: &TableRef| ObjectName {
            schema: table.schema.clone(),
            name: table.name.clone(),
        };
        let names: Vec<ObjectName> = tables.iter().map(name).collect();
        for table in &tables {
            check_truncated(table, &names, |id| self.context.catalog.table(id))?;
        }
        let restart_identity = truncate.restart_identity;
        for table in tables.iter().filter(|_| restart_identity) {
            self.require_sequence_ownership(table);
        }
        let request =
            DdlRequest::Truncate { tables: names, restart_identity, cascade: truncate.cascade };
        Ok(Ddl { notices, ..Ddl::new("TRUNCATE TABLE", request) })
    }

    /// Implements `CASCADE`: adds every table that references one of `tables`, transitively, with a
    /// notice for each.
    fn add_children(&mut self, tables: &mut Vec<TableRef>, notices: &mut Vec<String>) {
        let mut at = 0;
        while let Some(table) = tables.get(at).cloned() {
            at += 1;
            for child in &table.referencing_tables() {
                if tables.iter().any(|existing| existing.id == *child) {
                    continue;
                }
                let Some(child) = self.context.catalog.table(*child) else { continue };
                if !child.constraints.foreign_keys.iter().any(|key| table.is_referenced_by(key)) {
                    continue;
                }
                notices.push(format!("truncate cascades to table \"{}\"", child.name));
                self.access.write(child.id);
                tables.push(child);
            }
        }
    }
}

/// Orders the tables so that each comes after the tables that reference it. Cycles are broken in
/// input order.
fn children_first(mut tables: Vec<TableRef>) -> Vec<TableRef> {
    let mut ordered = Vec::with_capacity(tables.len());
    while !tables.is_empty() {
        let is_unreferenced = |table: &TableRef| {
            let mut children = table.constraints.referenced_by.iter();
            !children.any(|c| *c != table.id && tables.iter().any(|other| other.id == *c))
        };
        let next = tables.iter().position(is_unreferenced).unwrap_or(0);
        ordered.push(tables.remove(next));
    }
    ordered
}
