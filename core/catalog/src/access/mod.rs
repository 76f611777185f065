//! Access control, with the semantics of PostgreSQL 15 (PostgreSQL manual, "Privileges").
//!
//! ```text
//!   GRANT, CREATE ROLE, … ──► AccessRequest ──► AccessOp ──────────────► roles and ACLs
//!                                                                              │
//!   SELECT, UPDATE, …     ──► Required      ──► Catalog::check_statement ◄─────┤ Rights
//!   CREATE TABLE, DROP, … ──► Access        ──► Catalog::check           ◄─────┘
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `acl` | access control lists and their storage |
//! | `rights` | the effective privileges of one role, and the checks of schema changes |
//! | `requirements` | the checks of queries and DML, and the redaction of their errors |
//! | `request` | role and privilege statements |
//! | `op` | their effects, as stored in the ring's log |
//! | `role_changes`, `grants`, `session_defaults` | the execution of those statements |
//! | `lifecycle` | the effects of schema changes on ACLs, and the dependencies on a role |

mod acl;
mod errors;
mod grants;
mod lifecycle;
mod op;
mod request;
mod requirements;
mod rights;
mod role_changes;
mod session_defaults;

pub use acl::{Acl, AclItem, AclObject, Acls, DefaultAcl, Securable};
pub(crate) use errors::denied;
pub use op::AccessOp;
pub use request::{
    AccessChange, AccessRequest, AlterRole, CreateRole, DefaultChange, DefaultPrivilegeChange,
    DropRoles, GrantSpec, MembershipChange, PrivilegeChange, RoleAlteration, RoleProperties,
};
pub use requirements::{Required, Requirement, restricted_catalog};
pub use rights::{Access, Rights};

use basalt_base::{SqlError, SqlResult, SqlState, UserId};

use crate::catalog::Catalog;

/// The result of a role or privilege statement.
#[derive(Debug)]
pub struct AccessOutcome {
    /// The changed catalog, with the same version.
    pub catalog: Catalog,
    /// The operations that have changed it.
    pub ops: Vec<AccessOp>,
    /// The messages for the client: notices if their SQLSTATE is 00000, and otherwise warnings.
    pub messages: Vec<SqlError>,
}

impl Catalog {
    /// Executes a role or privilege statement on this catalog, which is lost if the statement
    /// fails.
    ///
    /// # Errors
    /// 42501 if the requester may not make the change, and PostgreSQL's errors for invalid changes.
    pub fn execute_access(self, request: &AccessRequest) -> SqlResult<AccessOutcome> {
        let AccessRequest { requester, session_user, change } = request;
        self.database()?;
        let mut editor = Editor {
            catalog: self,
            requester: *requester,
            session_user: *session_user,
            ops: Vec::new(),
            messages: Vec::new(),
        };
        match change {
            AccessChange::CreateRole(create) => editor.create_role(create),
            AccessChange::AlterRole(alter) => editor.alter_role(alter),
            AccessChange::DropRoles(drop) => editor.drop_roles(drop),
            AccessChange::Membership(change) => editor.change_memberships(change),
            AccessChange::Privileges(change) => editor.change_privileges(change),
            AccessChange::DefaultPrivileges(change) => editor.change_default_privileges(change),
            AccessChange::SessionDefault(change) => editor.change_session_default(change),
            AccessChange::DropOwnedPrivileges(roles) => editor.drop_owned_privileges(roles),
        }?;
        Ok(AccessOutcome { catalog: editor.catalog, ops: editor.ops, messages: editor.messages })
    }

    /// Returns whether `other` has the same roles and privileges.
    pub fn has_same_access(&self, other: &Catalog) -> bool {
        self.users == other.users
            && self.acls == other.acls
            && self.shared_acls == other.shared_acls
    }
}

/// A copy of the catalog that one request modifies. It is discarded if the request fails.
struct Editor {
    catalog: Catalog,
    requester: UserId,
    session_user: UserId,
    /// The changes of `catalog`, which must all go through [`Editor::apply`].
    ops: Vec<AccessOp>,
    messages: Vec<SqlError>,
}

impl Editor {
    fn apply(&mut self, op: AccessOp) {
        self.catalog.apply_access_op(&op);
        self.ops.push(op);
    }

    fn put_acl(&mut self, securable: &Securable, acl: Acl) {
        let (object, acl) = (securable.object, securable.stored_form(acl));
        if self.catalog.acls_of(object).stored(object) != acl.as_ref() {
            self.apply(AccessOp::PutAcl { object, acl });
        }
    }

    fn report(&mut self, state: SqlState, message: String) {
        self.messages.push(SqlError::new(state, message));
    }
}

/// Fails with 54000 if `changes` exceeds the number of changes allowed per statement.
fn check_change_count(changes: usize) -> SqlResult<()> {
    use basalt_base::limits::CATALOG_CHANGES_MAX;
    if changes <= CATALOG_CHANGES_MAX {
        return Ok(());
    }
    let message =
        format!("a statement can make at most {CATALOG_CHANGES_MAX} role or privilege changes");
    Err(SqlError::new(SqlState::ProgramLimitExceeded, message)
        .with_detail(format!("The statement would make {changes}."))
        .with_hint("Split it into several statements."))
}
