//! The operator of a subscription of the database `mirror` to the default database.
//!
//! The worker of the subscription connects to the same cluster, so the faults strike both sides.
//! Each copied table must only have states that its source has had, and all must equal their
//! sources in the end.

use super::history::SharedHistory;
use super::replica::{FIXED_TABLES, Tables, check_table, difference, is_tracked};
use super::{drop_slots, parse_tables, select_tables};
use crate::workload::{Problem, Retries, SECOND_NS, Session};

const CHECK_INTERVAL_NS: u64 = SECOND_NS / 10;
const SUBSCRIBE: &str = "CREATE SUBSCRIPTION mirror CONNECTION 'host=cluster user=admin dbname=basalt' \
                         PUBLICATION mirrored WITH (create_slot = false)";
/// The table that is published with a row filter. In the source, the view `filtered` applies the
/// same filter, so the two views must have the same rows.
const CREATE_FILTERED: &str = "CREATE TABLE IF NOT EXISTS gauge (id bigint PRIMARY KEY, \
    version bigint, value bigint); CREATE OR REPLACE VIEW filtered AS SELECT * FROM gauge";
const COPIED_TABLES: &str =
    "SELECT srrelid::regclass FROM pg_subscription_rel WHERE srsubstate = 'r'";
/// Parts of the messages with which a subscription reports a conflict and a lost slot.
const CONFLICT: &str = "conflict detected";
const SLOT_LOST: &str = "cannot read from logical replication slot";

type Outcome<T = ()> = Result<T, Problem>;

struct Operator {
    session: Session,
    history: SharedHistory,
}

/// Creates and watches the subscription, and drops it at the end of the run.
pub async fn run(session: Session, history: SharedHistory) -> Outcome {
    let mut operator = Operator { session, history: history.clone() };
    // The tables must not be copied from before the start of the history.
    operator.session.wait_until(|_| history.borrow().positions().next().is_some()).await?;
    operator.subscribe().await?;
    while operator.session.view().healthy_since_ns.is_none() {
        operator.check_copied_tables().await?;
        operator.session.sleep(CHECK_INTERVAL_NS).await?;
    }
    if operator.wait_until_equal().await? {
        operator.resolve_conflict().await?;
    }
    operator.execute("DROP SUBSCRIPTION IF EXISTS mirror").await?;
    drop_slots(&mut operator.session, "mirror").await?;
    Ok(())
}

impl Operator {
    /// Runs `sql` until it succeeds, and returns all values of its result.
    async fn execute(&mut self, sql: &str) -> Outcome<Vec<String>> {
        let reply = self.session.require(&self.session.simple_query(sql)).await?;
        Ok(reply.results.into_iter().flat_map(|result| result.rows).flatten().flatten().collect())
    }

    /// Makes the next statements run in the database `mirror`, or else in its source.
    fn use_mirror(&mut self, is_mirror: bool) {
        self.session.close();
        self.session.settings = if is_mirror { &[("database", "mirror")] } else { &[] };
    }

    async fn subscribe(&mut self) -> Outcome {
        self.use_mirror(true);
        let create = FIXED_TABLES.map(|name| {
            format!("CREATE TABLE IF NOT EXISTS {name} (id bigint PRIMARY KEY, version bigint, value bigint)")
        });
        self.execute("CREATE SCHEMA IF NOT EXISTS feed").await?;
        self.execute(&format!("{}; {CREATE_FILTERED}", create.join("; "))).await?;
        let mut retries = Retries::default();
        while self.execute("SELECT subname FROM pg_subscription").await?.is_empty() {
            let reply = self.session.insist(self.session.simple_query(SUBSCRIBE)).await?;
            self.session.back_off(&mut retries, &format!("to subscribe: {reply}")).await?;
        }
        Ok(())
    }

    async fn read(&mut self, names: &[impl AsRef<str>]) -> Outcome<Tables> {
        let select = self.session.simple_query(&select_tables(names));
        self.session.require(&select).await.map(|reply| parse_tables(&reply))
    }

    async fn last_error(&mut self) -> Outcome<String> {
        Ok(self.execute("SELECT last_error FROM pg_stat_subscription_stats").await?.concat())
    }

    async fn check_copied_tables(&mut self) -> Outcome {
        let mut names = self.execute(COPIED_TABLES).await?;
        names.retain(|name| is_tracked(name));
        if !names.is_empty() {
            let tables = self.read(&names).await?;
            let checked = names.iter().try_for_each(|name| check_table(&tables, name));
            checked.map_err(|problem| Problem::Feed(format!("in the mirror, {problem}")))?;
            // The history ends soon after the faults, and a lost slot leaves a gap in it.
            if self.session.view().healthy_since_ns.is_none() && !self.session.may_have_lost_slot(0)
            {
                for name in names {
                    let rows = tables.iter().filter(|((table, _), _)| *table == name);
                    let rows = rows.map(|(key, row)| (key.clone(), *row)).collect();
                    self.history.borrow_mut().mirrored.entry(name).or_default().push(rows);
                }
            }
        }
        match self.last_error().await? {
            error if error.contains(CONFLICT) => {
                Err(Problem::Feed(format!("the mirror failed: {error}")))
            }
            _ => Ok(()),
        }
    }

    /// Waits until the mirror equals its source. Returns `false` if the slot has been lost.
    async fn wait_until_equal(&mut self) -> Outcome<bool> {
        let (names, mut retries) =
            ([&FIXED_TABLES[..], &["filtered"]].concat(), Retries::default());
        loop {
            self.use_mirror(false);
            let expected = self.read(&names).await?;
            self.use_mirror(true);
            let Some(difference) = difference(&expected, &self.read(&names).await?) else {
                return Ok(true);
            };
            let error = self.last_error().await?;
            if self.session.may_have_lost_slot(0) && error.contains(SLOT_LOST) {
                return Ok(false);
            }
            if self.session.back_off(&mut retries, "to mirror").await.is_err() {
                return Err(Problem::Feed(format!(
                    "in the mirror, {difference}. Last error: {error}"
                )));
            }
        }
    }

    /// Makes an insert conflict with a local row, which must stop the subscription until it is
    /// gone.
    async fn resolve_conflict(&mut self) -> Outcome {
        let insert = |value| {
            format!("INSERT INTO observation VALUES (0, 0, {value}) ON CONFLICT DO NOTHING")
        };
        self.execute(&insert(2)).await?;
        self.use_mirror(false);
        self.execute(&insert(1)).await?;
        self.use_mirror(true);
        let mut retries = Retries::default();
        loop {
            match self.last_error().await? {
                error if error.contains(CONFLICT) => break,
                error if self.session.may_have_lost_slot(0) && error.contains(SLOT_LOST) => {
                    return Ok(());
                }
                error => {
                    let missed = || Problem::Feed(format!("the mirror missed a conflict. {error}"));
                    self.session.back_off(&mut retries, "").await.map_err(|_| missed())?;
                }
            }
        }
        self.execute("DELETE FROM observation WHERE id = 0 AND value = 2").await?;
        // A change of the subscription makes it try again at once.
        self.execute("ALTER SUBSCRIPTION mirror ENABLE").await?;
        self.wait_until_equal().await.map(drop)
    }
}
