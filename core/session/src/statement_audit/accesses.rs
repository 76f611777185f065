//! The class of a statement, and the relations and functions for which it gets audit entries.
//!
//! The relations come from the privileges that the statement needs, so they include the tables
//! behind views, but not those that only a foreign key check reads. The tables that referential
//! actions can change are added to them.

use std::collections::BTreeMap;

use basalt_base::TableId;
use basalt_catalog::access::{Requirement, Securable};
use basalt_catalog::catalog::Catalog;
use basalt_parser::{SessionStmt, Variables, normalize};
use basalt_plan::foreign_key::FkAction;
use basalt_plan::{Copy, Plan, Prepared};
use basalt_sysviews::virtual_table;
use basalt_types::privilege::Privileges;
use basalt_types::quote_identifier;
use basalt_types::schema::RelationKind;

use crate::audit::AuditClass;
use crate::runner::write_command;
use crate::settings::audit::AuditSettings;

/// The command tag of `TRUNCATE`.
pub const TRUNCATE: &str = "TRUNCATE TABLE";

/// The privileges that the audit distinguishes, each with its command.
const COMMANDS: [(Privileges, &str); 4] = [
    (Privileges::INSERT, "INSERT"),
    (Privileges::UPDATE, "UPDATE"),
    (Privileges::DELETE, "DELETE"),
    (Privileges::SELECT, "SELECT"),
];

/// The part of an audit entry that differs among the entries of one statement.
pub struct Access {
    pub audit_type: &'static str,
    pub class: AuditClass,
    pub command: String,
    pub object: Option<(&'static str, String)>,
}

/// The use that a statement makes of one relation.
struct RelationUse {
    privileges: Privileges,
    /// Whether the role of `pgaudit.role` has one of those privileges on the columns that are used.
    is_watched: bool,
    /// Whether a referential action can change the relation.
    has_action: bool,
}

/// Returns the first keyword of the statement `text` in uppercase.
pub fn first_word(text: &str) -> String {
    let word = normalize(Variables::statement_of(text))
        .split(|c: char| !c.is_ascii_alphabetic())
        .next()
        .map(str::to_uppercase);
    word.unwrap_or_default()
}

/// Returns the class and the command of `prepared`.
pub fn classify(prepared: &Prepared) -> (AuditClass, String) {
    let class = match &prepared.plan {
        Plan::Query(_) | Plan::Point(_) => {
            let writes = !prepared.access.relations.direct_writes.is_empty();
            return (
                if writes { AuditClass::Write } else { AuditClass::Read },
                "SELECT".to_owned(),
            );
        }
        Plan::Insert(_) | Plan::Update(_) | Plan::Delete(_) | Plan::Merge(_) => AuditClass::Write,
        Plan::Copy(copy) if matches!(**copy, Copy::In(_)) => AuditClass::Write,
        Plan::Copy(_) | Plan::Session(SessionStmt::Declare { .. }) => AuditClass::Read,
        Plan::Ddl(ddl, _) if ddl.tag == TRUNCATE => AuditClass::Write,
        Plan::Access(change) if change.tag() != "ALTER DATABASE" => AuditClass::Role,
        Plan::AlterSystem(_) => return (AuditClass::Ddl, "ALTER SYSTEM".to_owned()),
        Plan::Ddl(..) | Plan::Access(_) | Plan::Plugin(_) => AuditClass::Ddl,
        Plan::Call(_) => AuditClass::Function,
        Plan::Session(
            SessionStmt::Set { .. }
            | SessionStmt::SetTransaction { .. }
            | SessionStmt::Reset { .. }
            | SessionStmt::ResetAll,
        ) => AuditClass::MiscSet,
        Plan::Session(_) | Plan::Explain(_) | Plan::Step(_) => AuditClass::Misc,
    };
    let tag = write_command(&prepared.plan).filter(|_| !matches!(prepared.plan, Plan::Copy(_)));
    (class, tag.map_or_else(|| first_word(&prepared.text), str::to_owned))
}

/// Returns the entries that `settings` select for `prepared`, which has this `class` and `command`.
pub fn select(
    settings: &AuditSettings,
    catalog: Option<&Catalog>,
    prepared: &Prepared,
    class: AuditClass,
    command: String,
) -> Vec<Access> {
    let session = |class, command: &str, object| Access {
        audit_type: "SESSION",
        class,
        command: command.to_owned(),
        object,
    };
    // Among the other statements, only `CREATE TABLE AS` and its relatives use rows.
    let has_rows = matches!(class, AuditClass::Read | AuditClass::Write | AuditClass::Function)
        || matches!(&prepared.plan, Plan::Ddl(ddl, _) if ddl.populate.is_some());
    let catalog = catalog.filter(|_| has_rows);
    let uses = catalog.map(|catalog| relation_uses(catalog, prepared, &settings.role));
    let uses = uses.unwrap_or_default();
    let is_hidden = |id: &TableId| !settings.logs_catalog && *id < TableId::FIRST_USER;
    let is_catalog_query = !uses.is_empty() && uses.keys().all(is_hidden);
    let (mut selected, mut of_relations) = (Vec::new(), Vec::new());
    for (id, used) in uses.iter().filter(|(id, _)| !is_hidden(id)) {
        // A locking clause needs the privilege to update, but only reads.
        let is_written = prepared.access.relations.direct_writes.contains(id)
            || prepared.access.relations.writes.contains(id)
            || used.has_action
            || matches!(prepared.plan, Plan::Copy(_));
        let needed = COMMANDS.iter().find(|(privilege, _)| used.privileges.intersects(*privilege));
        let verb = needed.filter(|_| is_written).map_or("SELECT", |(_, verb)| *verb);
        let own_class = if verb == "SELECT" { AuditClass::Read } else { AuditClass::Write };
        let access = || session(own_class, verb, catalog.and_then(|of| describe_relation(of, *id)));
        if used.is_watched {
            selected.push(Access { audit_type: "OBJECT", ..access() });
        }
        if settings.classes.contains(own_class) {
            of_relations.push(access());
        }
    }
    let is_data = matches!(class, AuditClass::Read | AuditClass::Write);
    let is_replaced = settings.logs_relations && is_data && !of_relations.is_empty();
    let has_own_entry = settings.classes.contains(class) && !is_replaced && !is_catalog_query;
    if has_own_entry {
        selected.push(session(class, &command, None));
    }
    if settings.logs_relations {
        selected.extend(of_relations);
    } else if !has_own_entry {
        // A statement of a class that is not audited can still read, as `INSERT … SELECT` does.
        selected.extend(of_relations.first().map(|of| session(of.class, &of.command, None)));
    }
    if let Some(catalog) = catalog.filter(|_| settings.classes.contains(AuditClass::Function)) {
        let called =
            prepared.access.relations.calls.iter().filter_map(|oid| catalog.functions.by_oid(*oid));
        for def in called.filter(|def| !def.is_procedure) {
            let object = ("FUNCTION", qualified_name(&def.schema, &def.name));
            selected.push(session(AuditClass::Function, "EXECUTE", Some(object)));
        }
    }
    selected
}

/// Returns the relations whose rows `prepared` uses. `role` is the value of `pgaudit.role`.
fn relation_uses(
    catalog: &Catalog,
    prepared: &Prepared,
    role: &str,
) -> BTreeMap<TableId, RelationUse> {
    // As in pgaudit, only grants to the role and to its groups count, and not those to `PUBLIC`.
    let watchers = catalog.users.by_name(role).map(|role| catalog.users.inherited_roles(role.id));
    let watchers = watchers.unwrap_or_default();
    let is_granted = |securable: Securable, wanted: Privileges| {
        let acl = catalog.acl(&securable);
        acl.items
            .iter()
            .any(|of| watchers.contains(&of.grantee) && of.privileges.intersects(wanted))
    };
    let mut uses = BTreeMap::new();
    let required = prepared.access.relations.required.iter().map(|of| (&of.requirement, false));
    let of_actions = action_requirements(prepared);
    for (requirement, is_action) in required.chain(of_actions.iter().map(|of| (of, true))) {
        let (id, column, wanted) = match *requirement {
            Requirement::Relation(id, wanted) | Requirement::AnyColumn(id, wanted) => {
                (id, None, wanted)
            }
            Requirement::Column(id, column, wanted) => (id, Some(column), wanted),
            _ => continue,
        };
        if !COMMANDS.iter().any(|(privilege, _)| wanted.intersects(*privilege)) {
            continue;
        }
        let used = uses.entry(id).or_insert(RelationUse {
            privileges: Privileges::NONE,
            is_watched: false,
            has_action: false,
        });
        used.privileges |= wanted;
        used.has_action |= is_action;
        if let Some(table) = catalog.tables.get(id).filter(|_| !watchers.is_empty()) {
            used.is_watched |= is_granted(Securable::relation(table), wanted)
                || column.is_some_and(|at| is_granted(Securable::column(table, at), wanted));
        }
    }
    // Most system catalogs need no privilege.
    for id in prepared.access.relations.direct_reads.iter().filter(|id| **id < TableId::FIRST_USER)
    {
        uses.entry(*id).or_insert(RelationUse {
            privileges: Privileges::SELECT,
            is_watched: false,
            has_action: false,
        });
    }
    uses
}

/// Returns the privileges that the referential actions of `prepared` would need as statements.
fn action_requirements(prepared: &Prepared) -> Vec<Requirement> {
    let Some(plan) = &prepared.foreign_keys else { return Vec::new() };
    let (relations, mut required) = (&prepared.access.relations, Vec::new());
    for key in plan.keys.iter().filter(|key| key.has_actions()) {
        let child = &plan.tables[key.child].table;
        if relations.writes.contains(&child.id) {
            let deletes = relations.deletes_rows && matches!(key.on_delete, FkAction::Cascade);
            let wanted = if deletes { Privileges::DELETE } else { Privileges::UPDATE };
            let root = child.partitioning.ancestors.last().unwrap_or(&child.id);
            required.push(Requirement::Relation(*root, wanted));
        }
    }
    required
}

/// Returns the kind and the qualified name of the relation `id`.
fn describe_relation(catalog: &Catalog, id: TableId) -> Option<(&'static str, String)> {
    let Some(table) = catalog.tables.get(id) else {
        return virtual_table::by_oid(id.0).map(|of| ("TABLE", qualified_name(of.schema, of.name)));
    };
    let kind = match table.kind {
        RelationKind::MaterializedView { .. } => "MATERIALIZED VIEW",
        _ if table.view().is_some() => "VIEW",
        _ if table.sequence().is_some() => "SEQUENCE",
        _ => "TABLE",
    };
    Some((kind, qualified_name(&table.schema, &table.name)))
}

fn qualified_name(schema: &str, name: &str) -> String {
    format!("{}.{}", quote_identifier(schema), quote_identifier(name))
}
