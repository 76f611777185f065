//! Catalog definitions of triggers (PostgreSQL manual, "CREATE TRIGGER").

use basalt_base::codec::{CodecResult, FormatVersion, Reader, Writer};
use basalt_base::{Wire, wire_struct, wire_tags};

use super::{quote_identifier, quote_literal};
use crate::schema::Deferral;
use crate::stored_tree::StoredTree;

/// A trigger of a table or view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TriggerDef {
    pub oid: u32,
    pub name: String,
    pub timing: TriggerTiming,
    /// The events, without duplicates and in their order of declaration in [`TriggerEvent`].
    pub events: Vec<TriggerEvent>,
    /// The columns of `UPDATE OF`, or none if any update fires the trigger.
    pub columns: Vec<String>,
    pub is_per_row: bool,
    pub condition: Option<TriggerCondition>,
    /// The OID of the function.
    pub function: u32,
    pub arguments: Vec<String>,
    /// The names of the transition tables.
    pub old_table: Option<String>,
    pub new_table: Option<String>,
    /// The deferral of a constraint trigger, or `None` for any other.
    pub constraint: Option<Deferral>,
    pub firing: TriggerFiring,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TriggerTiming {
    Before,
    After,
    InsteadOf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TriggerEvent {
    Insert,
    Delete,
    Update,
    Truncate,
}

/// The values of `session_replication_role` under which a trigger fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TriggerFiring {
    /// All but `replica`.
    Origin,
    Disabled,
    Replica,
    Always,
}

/// The `WHEN` clause of a trigger. It is bound for each statement, because `OLD.*` includes columns
/// that are added later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TriggerCondition {
    /// The expression. In a partition's copy of a trigger, it refers to the columns of the table
    /// for which the trigger was created.
    pub tree: StoredTree,
}

impl TriggerTiming {
    pub fn keywords(self) -> &'static str {
        match self {
            TriggerTiming::Before => "BEFORE",
            TriggerTiming::After => "AFTER",
            TriggerTiming::InsteadOf => "INSTEAD OF",
        }
    }
}

impl TriggerEvent {
    pub const ALL: [TriggerEvent; 4] =
        [TriggerEvent::Insert, TriggerEvent::Delete, TriggerEvent::Update, TriggerEvent::Truncate];

    pub fn keyword(self) -> &'static str {
        match self {
            TriggerEvent::Insert => "INSERT",
            TriggerEvent::Delete => "DELETE",
            TriggerEvent::Update => "UPDATE",
            TriggerEvent::Truncate => "TRUNCATE",
        }
    }
}

impl TriggerFiring {
    /// Returns whether the trigger fires, depending on whether the session's role is `replica`.
    pub fn is_enabled(self, is_replica_session: bool) -> bool {
        match self {
            TriggerFiring::Origin => !is_replica_session,
            TriggerFiring::Replica => is_replica_session,
            TriggerFiring::Always => true,
            TriggerFiring::Disabled => false,
        }
    }
}

impl TriggerDef {
    /// Returns `EXECUTE FUNCTION` with the SQL name `function` and the trigger's arguments.
    pub fn action(&self, function: &str) -> String {
        let arguments: Vec<String> =
            self.arguments.iter().map(|text| quote_literal(text)).collect();
        format!("EXECUTE FUNCTION {function}({})", arguments.join(", "))
    }

    /// Returns the `CREATE TRIGGER` statement as stored text, given the SQL names of the `table`
    /// and the `function`, and the text of the `condition`.
    pub fn definition(&self, table: &str, function: &str, condition: Option<&str>) -> String {
        let columns: Vec<String> = self.columns.iter().map(|name| quote_identifier(name)).collect();
        let events = self.events.iter().map(|event| match event {
            TriggerEvent::Update if !columns.is_empty() => {
                format!("UPDATE OF {}", columns.join(", "))
            }
            event => event.keyword().to_owned(),
        });
        let mut text = format!(
            "CREATE {}TRIGGER {} {} {} ON {table} ",
            if self.constraint.is_some() { "CONSTRAINT " } else { "" },
            quote_identifier(&self.name),
            self.timing.keywords(),
            events.collect::<Vec<_>>().join(" OR "),
        );
        text += match self.constraint {
            None => "",
            Some(Deferral::NotDeferrable) => "NOT DEFERRABLE INITIALLY IMMEDIATE ",
            Some(Deferral::InitiallyImmediate) => "DEFERRABLE INITIALLY IMMEDIATE ",
            Some(Deferral::InitiallyDeferred) => "DEFERRABLE INITIALLY DEFERRED ",
        };
        if self.old_table.is_some() || self.new_table.is_some() {
            text += "REFERENCING ";
        }
        for (age, name) in [("OLD", &self.old_table), ("NEW", &self.new_table)] {
            text.extend(
                name.as_ref().map(|name| format!("{age} TABLE AS {} ", quote_identifier(name))),
            );
        }
        text += if self.is_per_row { "FOR EACH ROW " } else { "FOR EACH STATEMENT " };
        text.extend(condition.map(|when| format!("WHEN ({when}) ")));
        text + &self.action(function)
    }
}

impl Wire for TriggerCondition {
    fn write(&self, w: &mut Writer) {
        self.tree.write(w);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        if r.format() != FormatVersion::RELEASE_0_1 {
            return Ok(TriggerCondition { tree: Wire::read(r)? });
        }
        // Format 1 has the text between the column names, and then those names.
        let (parts, columns): (Vec<String>, Vec<String>) = Wire::read(r)?;
        let names = columns.iter().map(|name| quote_identifier(name)).chain([String::new()]);
        let text: String = parts.into_iter().zip(names).map(|(part, name)| part + &name).collect();
        Ok(TriggerCondition { tree: StoredTree::from_release_0_1(&text, Vec::new()) })
    }
}

wire_tags!(TriggerTiming { Before = 0, After = 1, InsteadOf = 2 });
wire_tags!(TriggerEvent { Insert = 0, Delete = 1, Update = 2, Truncate = 3 });
wire_tags!(TriggerFiring { Origin = 0, Disabled = 1, Replica = 2, Always = 3 });
wire_struct!(TriggerDef {
    oid,
    name,
    timing,
    events,
    columns,
    is_per_row,
    condition,
    function,
    arguments,
    old_table,
    new_table,
    constraint,
    firing,
});
