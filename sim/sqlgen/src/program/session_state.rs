//! Generation of the statements that use a session's state: settings, temporary tables, and
//! functions with side effects.
//!
//! Side effects are placed under conditions on stored rows. A database that evaluates a function
//! for a row that does not qualify, or more than once, then leaves a visible trace.

use super::builder::Builder;
use super::model::ObjectKind;
use super::{Comparison, Kind, Statement};

/// The statement that subscribes to the notifications of [`Kind::Notify`].
pub const LISTEN: &str = "listen app_events";
/// The query that shows the counter that [`Kind::SetConfig`] increments.
pub const SHOW_COUNTER: &str = "select coalesce(current_setting('test.calls', true), '')";

/// The settings that change results or plans, with the values to try.
const SETTINGS: [(&str, &[&str]); 11] = [
    ("timezone", &["'Asia/Tokyo'", "'America/New_York'", "default"]),
    ("timezone", &["'Europe/Berlin'", "'UTC'"]),
    ("datestyle", &["'German'", "'SQL, DMY'", "'ISO, MDY'"]),
    ("intervalstyle", &["'iso_8601'", "'postgres_verbose'", "default"]),
    ("bytea_output", &["'escape'", "default"]),
    ("extra_float_digits", &["0", "default"]),
    ("enable_seqscan", &["off", "on"]),
    ("enable_indexscan", &["off", "on"]),
    ("enable_hashjoin", &["off", "on"]),
    ("enable_nestloop", &["off", "on"]),
    ("search_path", &["app_main, public", "app_main"]),
];

impl Builder {
    /// Generates the statements of a `kind` that uses session state or has side effects. Returns
    /// `None` if there is no suitable object.
    pub fn session_statements(&mut self, kind: Kind) -> Option<Vec<Statement>> {
        let texts = match kind {
            Kind::SetRole | Kind::SetLocalRole | Kind::SessionAuthorization => {
                return self.under_role(kind);
            }
            Kind::Set | Kind::SetLocal => {
                let (name, values) = *self.rng.pick(&SETTINGS);
                let scope = if kind == Kind::SetLocal { "local " } else { "" };
                vec![format!("set {scope}{name} = {}", self.rng.pick(values))]
            }
            Kind::SetConstraints => {
                vec![format!("set constraints all {}", self.rng.pick(&["deferred", "immediate"]))]
            }
            Kind::LockTable => {
                let mode = *self.rng.pick(&["share", "exclusive", "access exclusive"]);
                vec![format!("lock table {} in {mode} mode", self.pick_table_name()?)]
            }
            Kind::TemporaryTable => vec![
                "create temporary table scratch (id int8 primary key)".to_owned(),
                format!("insert into scratch select g {}", self.qualifying_rows()?),
                "select id from scratch".to_owned(),
                "drop table scratch".to_owned(),
            ],
            Kind::Nextval | Kind::Setval => return self.sequence_probe(kind),
            Kind::Lastval => self.numbered_rows(),
            Kind::SetConfig => {
                let old = "coalesce(nullif(current_setting('test.calls', true), ''), '0')::int4";
                let call = format!("set_config('test.calls', ({old} + 1)::text, false)");
                vec![format!("select count({call}) {}", self.qualifying_rows()?)]
            }
            Kind::Notify => {
                vec![format!("select pg_notify('app_events', g::text) {}", self.qualifying_rows()?)]
            }
            Kind::AdvisoryLock => {
                // Programs that share a database should rarely wait for each other.
                let key = format!("{} + g", self.rng.below(1_000_000) * 1_000);
                vec![
                    format!("select pg_advisory_lock({key}) {}", self.qualifying_rows()?),
                    format!("select g, pg_advisory_unlock({key}) from generate_series(1, 30) as g"),
                    "select pg_advisory_unlock_all()".to_owned(),
                ]
            }
            _ => unreachable!("{kind:?} does not use session state"),
        };
        Some(texts.into_iter().map(|text| Statement::new(kind, text)).collect())
    }

    /// Generates two inserts into a table with a serial key, whose values use the same sequence.
    /// They return only the order of the values, because a sequence may have gaps.
    fn numbered_rows(&mut self) -> Vec<String> {
        const SEQUENCE: &str = "'harness_app_.numbered_id_seq'";
        let calls = [
            "lastval()".to_owned(),
            format!("currval({SEQUENCE})"),
            format!("nextval({SEQUENCE})"),
            "0".to_owned(),
        ];
        let count = self.rng.between(1, 3);
        let rows = if self.rng.percent(30) {
            format!("select {} from generate_series(1, {count})", self.rng.pick(&calls))
        } else {
            let rows: Vec<String> =
                (0..count).map(|_| format!("({})", self.rng.pick(&calls))).collect();
            format!("values {}", rows.join(", "))
        };
        let insert = "insert into harness_app_.numbered (previous)";
        // A statement that fails still changes the current value.
        let result = self.rng.pick(&["previous < id", "previous < id", "1 / (id - id)"]);
        vec![
            format!("{insert} values (null)"),
            format!("{insert} {rows} returning {result}"),
            format!("select currval({SEQUENCE}) > max(id) from harness_app_.numbered"),
        ]
    }

    /// Generates statements that reset a sequence, change it for each qualifying row and read it.
    ///
    /// The conditional `setval` lowers the sequence, so a spurious call shows even when gaps, which
    /// only raise it, are allowed.
    fn sequence_probe(&mut self, kind: Kind) -> Option<Vec<Statement>> {
        let name = self.pick_object(ObjectKind::Sequence)?.name;
        let call = match kind {
            Kind::Setval => format!("setval('{name}', 1)"),
            _ => format!("nextval('{name}')"),
        };
        let rows = self.qualifying_rows()?;
        let read = Statement::new(kind, format!("select nextval('{name}')"));
        Some(vec![
            Statement::new(kind, format!("select setval('{name}', 500)")),
            Statement::new(kind, format!("select count({call}) {rows}")),
            read.compared(Comparison::SequenceValue),
        ])
    }

    /// Generates `FROM` and `WHERE` clauses that produce an integer column `g`, whose values depend
    /// on the rows of a table. Often no row qualifies.
    fn qualifying_rows(&mut self) -> Option<String> {
        let table = self.pick_table_name()?;
        let last = *self.rng.pick(&[1, 4, 6, 6, 28]);
        let condition = match self.rng.below(7) {
            0 | 1 => format!("(select id from {table} where id = g) is null"),
            2 => format!("not exists (select from {table} where id = g)"),
            3 => format!("not exists (select from {table} where id = {})", self.rng.between(1, 9)),
            4 => format!("g in (select id from {table})"),
            5 => format!("g > (select count(*) from {table})"),
            _ => {
                let condition = self.key_condition();
                return Some(format!(
                    "from (select id as g from {table} as x where {condition}) as s"
                ));
            }
        };
        Some(format!("from generate_series(1, {last}) as g where {condition}"))
    }
}
