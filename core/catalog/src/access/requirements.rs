//! The privileges that a planned statement needs, and the values that its errors may reveal.
//!
//! The binder records a [`Required`] for every relation, column and function that a statement uses:
//!
//! ```text
//!   UPDATE v SET n = 1 WHERE id = 7      the user:   UPDATE (n) and SELECT (id) on the view v
//!                                        v's owner:  UPDATE (n) and SELECT (id, n) on its table
//! ```

use std::collections::BTreeMap;

use basalt_base::error::QuotedValues;
use basalt_base::{SqlError, SqlResult, SqlState, TableId, UserId};
use basalt_types::privilege::{Privileges, RoleAttribute};
use basalt_types::schema::{ColumnIndex, RelationKind, TableDef};

use super::acl::Securable;
use super::errors::denied;
use super::rights::{Access, Rights, denial_message};
use crate::catalog::Catalog;
use crate::roles::{CHECKPOINT, READ_ALL_DATA};

/// A condition that a role must meet for a statement to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Requirement {
    /// At least one of these privileges on the whole relation.
    Relation(TableId, Privileges),
    /// The privilege on the relation or on at least one of its columns.
    AnyColumn(TableId, Privileges),
    /// The privilege on the relation or on the column at this position.
    Column(TableId, ColumnIndex, Privileges),
    /// Ownership of the relation.
    Own(TableId),
    /// `EXECUTE` on the user-defined function with this OID.
    Execute(u32),
    /// Superuser status, to call the internal function with this name.
    InternalFunction(&'static str),
    /// Permission to run code of this table's owner. A referential action evaluates defaults and
    /// constraints with the rights of the user whose statement triggered it, so that user must be
    /// the owner, or the owner must be a superuser.
    TrustOwner(TableId),
    /// The privileges of `pg_checkpoint`.
    Checkpoint,
}

/// A requirement, and the role that must meet it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Required {
    /// The owner of the view through which the object is accessed, or `None` for the current user.
    pub role: Option<UserId>,
    pub requirement: Requirement,
}

/// Returns the description, such as `table pg_authid`, of a system catalog that only superusers and
/// `pg_read_all_data` may read. Returns `None` for the catalogs that all roles may read.
pub fn restricted_catalog(id: TableId) -> Option<&'static str> {
    match id.0 {
        1_260 => Some("table pg_authid"),
        2_619 => Some("table pg_statistic"),
        12_005 => Some("view pg_shadow"),
        _ => None,
    }
}

impl Catalog {
    /// Checks the requirements of a statement that `user` runs, in order. Fails with 42501 for the
    /// first one that is not met, or with 0A000 for [`Requirement::TrustOwner`].
    pub fn check_statement(&self, user: UserId, required: &[Required]) -> SqlResult<()> {
        let mut by_role: BTreeMap<UserId, Rights<'_>> = BTreeMap::new();
        for Required { role, requirement } in required {
            let role = role.unwrap_or(user);
            let rights = by_role.entry(role).or_insert_with(|| self.rights(role));
            match *requirement {
                Requirement::Relation(id, _)
                | Requirement::AnyColumn(id, _)
                | Requirement::Column(id, ..)
                | Requirement::Own(id) => self.check_relation(rights, id, *requirement)?,
                Requirement::Execute(oid) => {
                    let def = self.functions.by_oid(oid);
                    def.map_or(Ok(()), |def| rights.check(Access::Execute(def)))?;
                }
                Requirement::InternalFunction(name) if !rights.is_superuser() => {
                    return Err(denied(format!("permission denied for function {name}")));
                }
                Requirement::Checkpoint if !rights.includes(CHECKPOINT) => {
                    let message =
                        "must be superuser or have privileges of pg_checkpoint to do CHECKPOINT";
                    return Err(denied(message.to_owned()));
                }
                Requirement::InternalFunction(_) | Requirement::Checkpoint => {}
                Requirement::TrustOwner(id) => self.check_trusts_owner(role, id)?,
            }
        }
        Ok(())
    }

    fn check_relation(
        &self,
        rights: &Rights<'_>,
        id: TableId,
        requirement: Requirement,
    ) -> SqlResult<()> {
        let Some(table) = self.tables.get(id) else {
            return match restricted_catalog(id).filter(|_| !rights.includes(READ_ALL_DATA)) {
                Some(description) => Err(denied(format!("permission denied for {description}"))),
                None => Ok(()),
            };
        };
        let (held, wanted) = match requirement {
            Requirement::Relation(_, any) => (rights.privileges(&Securable::relation(table)), any),
            Requirement::AnyColumn(_, privilege) => (rights.on_any_column(table), privilege),
            Requirement::Column(_, at, privilege) => (rights.on_column(table, at), privilege),
            _ => return rights.check(Access::OwnTable(table)),
        };
        // `REFRESH` is the only way to write a materialized view, and it needs only ownership.
        let is_refresh = matches!(table.kind, RelationKind::MaterializedView { .. })
            && Privileges::WRITE.contains(wanted)
            && rights.includes(table.owner);
        if held.intersects(wanted) || is_refresh {
            return Ok(());
        }
        Err(denied(denial_message(self, Access::Relation(table, wanted))))
    }

    fn check_trusts_owner(&self, user: UserId, id: TableId) -> SqlResult<()> {
        let Some(table) = self.tables.get(id) else { return Ok(()) };
        if table.owner == user || self.is_superuser(table.owner) {
            return Ok(());
        }
        let feature = "a referential action that calls a function in a table of another role";
        Err(SqlError::unsupported(feature)
            .with_table(&table.schema, &table.name)
            .with_hint(format!("Run the statement as the owner of table \"{}\".", table.name)))
    }

    /// Returns whether the row-level security policies of `table` restrict `user`.
    pub fn applies_policies(&self, user: UserId, table: &TableDef) -> bool {
        table.security.is_enabled
            && !self.is_superuser(user)
            && !self.users.has(user, RoleAttribute::BypassRls)
            && (table.security.is_forced || !self.rights(user).includes(table.owner))
    }

    /// Removes the values that `user` may not read from the detail of a constraint violation.
    /// `required` are the requirements of the failed statement. As in PostgreSQL, a failing row
    /// also shows the columns that the statement assigned.
    pub fn redact(&self, user: UserId, required: &[Required], mut error: SqlError) -> SqlError {
        let Some(quoted) = error.fields.quoted.take() else { return error };
        if error.state != SqlState::SerializationFailure {
            return self.redact_values(user, required, quoted, error);
        }
        // The key is that of another transaction. It stays with the error, so that the caller of a
        // SECURITY DEFINER routine is checked again and has the last word.
        error.fields.detail = quoted.values.first().cloned();
        let key = QuotedValues { values: Vec::new(), ..quoted.clone() };
        self.redact_values(user, required, key, error).with_quoted_values(quoted)
    }

    fn redact_values(
        &self,
        user: UserId,
        required: &[Required],
        quoted: QuotedValues,
        mut error: SqlError,
    ) -> SqlError {
        let rights = self.rights(user);
        let table = self.tables.get(quoted.table).map(|table| &**table);
        if table.is_some_and(|table| self.applies_policies(user, table)) {
            error.fields.detail = quoted.redacted_detail;
            return error;
        }
        let reads_all = table.map_or(rights.includes(quoted.owner), |table| {
            rights.allows(Access::Relation(table, Privileges::SELECT))
        });
        if reads_all {
            return error;
        }
        let QuotedValues { columns, values, redacted_detail, .. } = quoted;
        let is_key = values.is_empty();
        let is_shown = |name: &str| {
            let Some((table, at)) = table.and_then(|t| Some((t, t.column(name)?))) else {
                return false;
            };
            rights.on_column(table, at).contains(Privileges::SELECT)
                || !is_key && is_assigned(required, table, at)
        };
        if is_key && columns.iter().all(|name| is_shown(name)) {
            return error;
        }
        let pairs = columns.iter().zip(&values).map(|(name, value)| (&**name, &**value));
        let (names, values): (Vec<&str>, Vec<&str>) =
            pairs.filter(|(name, _)| is_shown(name)).unzip();
        error.fields.detail = match names.is_empty() {
            true => redacted_detail,
            false => Some(format!(
                "Failing row contains ({}) = ({}).",
                names.join(", "),
                values.join(", ")
            )),
        };
        error
    }
}

/// Returns whether a statement with these requirements inserts or updates a column.
fn is_assigned(required: &[Required], table: &TableDef, position: ColumnIndex) -> bool {
    [Privileges::INSERT, Privileges::UPDATE].into_iter().any(|privilege| {
        let assignment = Requirement::Column(table.id, position, privilege);
        required.iter().any(|required| required.requirement == assignment)
    })
}
