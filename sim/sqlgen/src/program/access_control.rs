//! Generation of the statements that manage roles and privileges, and of work done under a role.

use super::builder::Builder;
use super::model::ObjectKind;
use super::{Kind, Statement};

const ROLES_MAX: usize = 3;
const PRIVILEGES: [&str; 10] = [
    "select",
    "select",
    "insert",
    "update",
    "delete",
    "truncate",
    "select, update",
    "select, delete",
    "select, insert, update",
    "all",
];

/// The kinds that run under another role, besides the [repeatable](Kind::is_repeatable) ones. None
/// adds anything to the model that later statements rely on, because it may lack a privilege.
#[rustfmt::skip]
const KINDS_UNDER_ROLE: [Kind; 8] = [
    Kind::Repeat, Kind::CopyTo, Kind::CopyFrom, Kind::Truncate, Kind::CreateIndex, Kind::Refresh,
    Kind::Comment, Kind::Grant,
];

impl Builder {
    /// Generates a statement of `kind` that manages roles or privileges. Returns `None` if there is
    /// no suitable role or relation.
    pub fn access_control(&mut self, kind: Kind) -> Option<String> {
        if kind == Kind::CreateRole {
            let roles = self.model.objects.iter().filter(|object| object.kind == ObjectKind::Role);
            return (roles.count() < ROLES_MAX).then(|| {
                format!("create role {}", self.model.add_object(ObjectKind::Role, "app_role", None))
            });
        }
        let role = self.pick_object(ObjectKind::Role)?.name;
        let (grants, privileges) = (self.rng.percent(70), *self.rng.pick(&PRIVILEGES));
        let change = |subject: String| match grants {
            true => format!("grant {subject} to {role}"),
            false => format!("revoke {subject} from {role}"),
        };
        Some(match kind {
            Kind::AlterRole => {
                format!("alter role {role} {}", self.rng.pick(&["inherit", "noinherit"]))
            }
            Kind::DropRole => {
                // The role remains if it has privileges, but the model can do without it.
                self.model.remove(&role);
                format!("drop role {role}")
            }
            Kind::Membership => {
                change(self.pick_object(ObjectKind::Role).filter(|other| other.name != role)?.name)
            }
            Kind::GrantSchema => {
                change(format!("usage on schema {}", self.pick_object(ObjectKind::Schema)?.name))
            }
            Kind::DefaultPrivileges => {
                let change = change(format!("{privileges} on tables"));
                format!("alter default privileges in schema app_main {change}")
            }
            Kind::AlterOwner => format!("alter table {} owner to {role}", self.pick_table_name()?),
            Kind::GrantColumns => {
                let at = self.pick_table()?;
                let table = &self.model.relations[at];
                let column = &self.rng.pick(&table.columns).name;
                let privilege = self.rng.pick(&["select", "insert", "update"]);
                change(format!("{privilege} ({column}) on {}", table.name))
            }
            _ => {
                let at = self.pick_relation(|_| true)?;
                let subject = format!("{privileges} on {}", self.model.relations[at].name);
                let grantee = if self.rng.percent(12) { "public" } else { &role };
                match kind {
                    Kind::Revoke => format!("revoke {subject} from {grantee} cascade"),
                    Kind::GrantOption => format!("grant {subject} to {role} with grant option"),
                    _ => format!("grant {subject} to {grantee}"),
                }
            }
        })
    }

    /// Generates statements that switch to another role in the way that `kind` names, use its
    /// privileges and switch back.
    pub fn under_role(&mut self, kind: Kind) -> Option<Vec<Statement>> {
        let role = self.pick_object(ObjectKind::Role)?.name;
        let (set, reset) = match kind {
            Kind::SetRole => ("set role", "reset role"),
            Kind::SetLocalRole => ("set local role", "set local role none"),
            _ => ("set session authorization", "reset session authorization"),
        };
        let allows_ddl = kind != Kind::SetLocalRole || self.allows(Kind::DdlInTransaction);
        let fits = |kind: Kind| KINDS_UNDER_ROLE.contains(&kind) && (allows_ddl || !kind.is_ddl());
        self.is_under_role = true;
        let mut statements = vec![Statement::new(kind, format!("{set} {role}"))];
        for _ in 0..self.rng.between(2, 6) {
            self.pick_relation(|table| table.properties.contains(&Kind::Policy));
            let work = if self.rng.percent(25) { self.pick_kind(fits) } else { self.pick_form() };
            statements.extend(work.and_then(|kind| self.statements(kind)).into_iter().flatten());
        }
        self.is_under_role = false;
        statements.push(Statement::new(kind, reset));
        Some(statements)
    }
}
