//! Name resolution for `SET CONSTRAINTS`.

use basalt_ast::QualifiedName;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::named_constraints;

use super::Binder;

impl Binder<'_> {
    /// Resolves the `names` in `SET CONSTRAINTS`, or fails with 42704. Returns the qualified names
    /// of the constraints and of their copies in partitions, which can have other names and
    /// schemas.
    pub fn resolve_constraints(&self, names: &[QualifiedName]) -> SqlResult<Vec<QualifiedName>> {
        let (catalog, mut pending, mut resolved) = (self.context.catalog, Vec::new(), Vec::new());
        for name in names {
            self.require_schema_usage(name);
            let find = |schema: &str| {
                Some(catalog.constraints(schema, &name.name)).filter(|found| !found.is_empty())
            };
            let found = match &name.schema {
                Some(schema) => find(schema),
                None => self.schemas().find_map(find),
            };
            pending.extend(found.ok_or_else(|| {
                let message = format!("constraint \"{}\" does not exist", name.name);
                SqlError::new(SqlState::UndefinedObject, message)
            })?);
        }
        while let Some((table, oid)) = pending.pop() {
            if let Some((_, name)) = named_constraints(&table).find(|(known, _)| *known == oid) {
                let schema = Some(table.schema.clone());
                resolved.push(QualifiedName { schema, ..QualifiedName::plain(name) });
            }
            pending.extend(table.partitioning.partitions.iter().filter_map(|partition| {
                let partition = catalog.table(partition.table)?;
                let copy = partition.partitioning.copy_of(oid)?;
                Some((partition, copy))
            }));
        }
        Ok(resolved)
    }
}
