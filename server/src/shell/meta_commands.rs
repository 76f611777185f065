//! Meta-commands: their syntax, their help text and the catalog queries that implement them.

use std::fmt::Write;

use anyhow::{Context, Result, bail};
use basalt_core::pgwire::client::Reply;

use super::connection::Connection;
use super::format;

pub const HELP: &str = r"End SQL statements with a semicolon. They may span several lines.

  \d                 list tables, views and sequences
  \d NAME            describe a table or view
  \dt, \dv, \di      list tables, views or indexes
  \dn                list schemas
  \du                list users and roles
  \instances         list the instances of the cluster
  \timing [on|off]   show how long each statement takes
  \x [on|off]        show each column on its own line
  \?                 show this help
  \q                 quit (or press Ctrl-D)

Ctrl-C cancels the running statement or clears the input. Ctrl-R searches the history.
The prompt shows * inside a transaction, and ! if the transaction has failed.
";

pub const DEMO_HELP: &str = r"
The demo also has these commands:
  \stop NAME         shut down an instance, or all instances of a data center
  \kill NAME         stop them without warning, as a crash does
  \start NAME        restart them
  \add               add a replica set, which then receives its share of the buckets
  \bank              check the accounts of --workload bank, and show its progress
";

const LIST_INSTANCES: &str = r#"SELECT i.name AS "Name", i.tier AS "Tier", i.failure_domain->>'DC' AS "Data center",
  i.current_state->>0 AS "State", r.current_master_name AS "Leader of its replica set"
FROM _pico_instance i JOIN _pico_replicaset r ON r.name = i.replicaset_name ORDER BY 1"#;

const LIST_SCHEMAS: &str = r#"SELECT nspname AS "Name", pg_get_userbyid(nspowner) AS "Owner"
FROM pg_catalog.pg_namespace WHERE nspname !~ '^pg_' AND nspname <> 'information_schema'
ORDER BY 1"#;

const LIST_ROLES: &str = r#"SELECT rolname AS "Name", rolcanlogin AS "Login", rolsuper AS "Superuser"
FROM pg_catalog.pg_roles WHERE rolname !~ '^pg_' ORDER BY 1"#;

/// A parsed meta-command.
pub enum Meta {
    Help,
    Quit,
    /// `\restrict` or `\unrestrict`, with which pg_dump keeps a script from running programs. They
    /// have no effect, because no meta-command of this shell runs a program or opens a file.
    Restrict,
    /// Sets timing, or toggles it if `None`.
    Timing(Option<bool>),
    /// Sets expanded output, or toggles it if `None`.
    Expanded(Option<bool>),
    /// Runs a catalog query and prints it like any other result.
    List(String),
    /// Describes the relation with this name, in SQL syntax.
    Describe(String),
    /// Stops or starts the instance or the data center with this name.
    Control(InstanceAction, String),
    AddReplicaSet,
    /// Checks the accounts of the demo's workload.
    CheckBank,
}

/// The effect of `\stop`, `\kill` or `\start`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InstanceAction {
    /// A graceful shutdown, which transfers leadership first.
    Stop,
    Kill,
    Start,
}

impl Meta {
    /// Parses a line that starts with a backslash. A trailing semicolon is ignored.
    pub fn parse(line: &str) -> Result<Meta> {
        let line = line.trim_end_matches(';');
        let (name, argument) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        let argument = argument.trim();
        let switch = || match argument {
            "" => Ok(None),
            "on" => Ok(Some(true)),
            "off" => Ok(Some(false)),
            _ => bail!("{name} expects \"on\" or \"off\""),
        };
        let control = |action| match argument {
            "" => bail!("{name} expects the name of an instance or a data center"),
            _ => Ok(Meta::Control(action, argument.to_owned())),
        };
        let command = match name {
            "\\timing" => return Ok(Meta::Timing(switch()?)),
            "\\x" => return Ok(Meta::Expanded(switch()?)),
            "\\d" | "\\d+" if !argument.is_empty() => {
                return Ok(Meta::Describe(argument.to_owned()));
            }
            "\\restrict" | "\\unrestrict" => return Ok(Meta::Restrict),
            "\\stop" => return control(InstanceAction::Stop),
            "\\kill" => return control(InstanceAction::Kill),
            "\\start" => return control(InstanceAction::Start),
            "\\add" => Meta::AddReplicaSet,
            "\\bank" => Meta::CheckBank,
            "\\instances" => Meta::List(LIST_INSTANCES.to_owned()),
            "\\?" => Meta::Help,
            "\\q" => Meta::Quit,
            "\\d" => Meta::List(list_relations("'r', 'p', 'v', 'm', 'S'")),
            "\\dt" => Meta::List(list_relations("'r', 'p'")),
            "\\dv" => Meta::List(list_relations("'v'")),
            "\\di" => Meta::List(list_relations("'i'")),
            "\\dn" => Meta::List(LIST_SCHEMAS.to_owned()),
            "\\du" => Meta::List(LIST_ROLES.to_owned()),
            _ => bail!("invalid command {name}; type \\? for help"),
        };
        if !argument.is_empty() {
            bail!("{name} does not take an argument");
        }
        Ok(command)
    }
}

/// An SQL expression for the kind of a `pg_class` row.
const RELATION_KIND: &str = "CASE relkind WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view' \
                             WHEN 'S' THEN 'sequence' WHEN 'i' THEN 'index' ELSE 'table' END";

fn list_relations(kinds: &str) -> String {
    format!(
        r#"SELECT nspname AS "Schema", relname AS "Name", {RELATION_KIND} AS "Type",
             pg_get_userbyid(relowner) AS "Owner"
           FROM pg_catalog.pg_class JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace
           WHERE relkind IN ({kinds}) AND nspname !~ '^pg_' AND nspname <> 'information_schema'
           ORDER BY 1, 2"#
    )
}

/// Implements `\d name`: queries the catalog over `connection` and returns the relation's columns,
/// indexes, constraints and distribution as text. Fails if the relation does not exist.
pub fn describe(connection: &mut Connection, name: &str) -> Result<String> {
    let literal = name.replace('\\', "\\\\").replace('\'', "''");
    let relation = connection.execute(&format!(
        "SELECT c.oid, initcap({RELATION_KIND}) || ' \"' || nspname || '.' || relname || '\"',
           to_regclass('pg_catalog._pico_table') IS NOT NULL
         FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace
         WHERE c.oid = to_regclass(E'{literal}')"
    ))?;
    let relation = values(&relation);
    let [oid, title, is_basalt] = &relation[..] else { bail!("relation {name:?} does not exist") };
    let oid: u32 = oid.parse()?;
    let columns = connection.execute(&format!(
        r#"SELECT attname AS "Column", format_type(atttypid, atttypmod) AS "Type",
             CASE WHEN attnotnull THEN 'not null' END AS "Nullable",
             pg_get_expr(adbin, adrelid) AS "Default"
           FROM pg_catalog.pg_attribute
           LEFT JOIN pg_catalog.pg_attrdef ON adrelid = attrelid AND adnum = attnum
           WHERE attrelid = {oid} AND attnum > 0 AND NOT attisdropped ORDER BY attnum"#
    ))?;
    let columns = columns.results.first().context("the server returned no result")?;
    let mut out = format!("{title}\n{}", format::table(columns));

    let constraints = format!(
        "SELECT '\"' || conname || '\" ' || pg_get_constraintdef(oid)
         FROM pg_catalog.pg_constraint WHERE conrelid = {oid} ORDER BY contype <> 'p', conname"
    );
    // An index that backs a constraint is already listed with the constraints.
    let indexes = format!(
        "SELECT pg_get_indexdef(indexrelid) FROM pg_catalog.pg_index WHERE indrelid = {oid}
         AND indexrelid NOT IN (SELECT conindid FROM pg_catalog.pg_constraint
           WHERE conrelid = {oid} AND contype IN ('p', 'u')) ORDER BY 1"
    );
    for (heading, query) in [("Constraints", constraints), ("Indexes", indexes)] {
        let lines = values(&connection.execute(&query)?);
        if !lines.is_empty() {
            writeln!(out, "{heading}:\n    {}", lines.join("\n    "))?;
        }
    }
    if is_basalt == "t" {
        let query = format!("SELECT distribution FROM pg_catalog._pico_table WHERE id = {oid}");
        if let Some(json) = connection.execute(&query)?.single_value() {
            writeln!(out, "{}", distribution(&serde_json::from_str(json)?))?;
        }
    }
    Ok(out + "\n")
}

/// Describes `json`, a value of `_pico_table.distribution`, as in `Distributed by (columns)`.
fn distribution(json: &serde_json::Value) -> String {
    match json["ShardedImplicitly"][0].as_array() {
        Some(key) => {
            let columns: Vec<_> = key.iter().filter_map(serde_json::Value::as_str).collect();
            let tier = json["ShardedImplicitly"][2].as_str().filter(|tier| *tier != "default");
            let tier = tier.map(|tier| format!(" in tier {tier}")).unwrap_or_default();
            format!("Distributed by ({}){tier}", columns.join(", "))
        }
        None if json.get("Home").is_some() => "Stored in the home of its database".to_owned(),
        None => "Distributed globally".to_owned(),
    }
}

/// Returns all values of a reply, row by row.
fn values(reply: &Reply) -> Vec<String> {
    reply.rows().flatten().map(|value| format::text(value).unwrap_or_default().into()).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn distribution_names_any_tier_but_the_default() {
        let sharded = |tier| serde_json::json!({"ShardedImplicitly": [["a"], "murmur3", tier]});
        assert_eq!(super::distribution(&sharded("default")), "Distributed by (a)");
        assert_eq!(super::distribution(&sharded("cold")), "Distributed by (a) in tier cold");
        let home = serde_json::json!({"Home": [["a"], 1, 64]});
        assert_eq!(super::distribution(&home), "Stored in the home of its database");
    }
}
