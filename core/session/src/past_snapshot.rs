//! `BEGIN AS OF SYSTEM TIME`, with which a read-only transaction reads the rows of an earlier time.
//! The syntax is CockroachDB's.

use std::cell::RefCell;
use std::collections::BTreeSet;

use basalt_base::{SqlError, SqlResult, SqlState, TableId, Timestamp, UserId};
use basalt_catalog::roles::HISTORY_SETTING;
use basalt_parser::{Isolation, SetScope, TransactionModes};
use basalt_types::datetime::{self, DAY_MICROS, EPOCH_DAYS};
use basalt_types::format_settings::{FormatSettings, IntervalStyle, TextContext};

use crate::engine::Engine;
use crate::message_loop::Session;
use crate::replay::journal::Obstacle;
use crate::runner::only_in_block;

/// The time that a transaction reads.
#[derive(Debug)]
pub struct PastSnapshot {
    /// The last stamp whose transactions it includes.
    pub stamp: Timestamp,
    /// The role that must own the tables, or `None` if the session may read the past of any. It is
    /// the role that has chosen the time, because a view or a `SECURITY DEFINER` function would
    /// otherwise reveal the rows that its owner has deleted.
    pub required_owner: Option<UserId>,
    /// The relations that the leaders have prepared for reading.
    pub loaded: RefCell<BTreeSet<TableId>>,
}

/// Returns the last stamp of the microsecond that `text` names: a timestamp, or a negative interval
/// from `now`, which is in microseconds since 2000-01-01 UTC.
///
/// # Errors
/// `22007` if it is neither, or `22023` if the time is in the future.
fn parse_stamp(text: &str, style: &FormatSettings, now: i64) -> SqlResult<Timestamp> {
    let timestamp = datetime::parse_timestamp(text, true, &TextContext::new(style, now));
    let time = match (timestamp, datetime::parse_interval(text, -1, IntervalStyle::Postgres)) {
        (Ok(time), _) => i128::from(time),
        (_, Ok(interval)) => i128::from(now) + interval.span(),
        (Err(error), Err(_)) => {
            return Err(error.with_hint("Give a timestamp, or a negative interval such as '-10m'."));
        }
    };
    if time > i128::from(now) {
        let message = format!("AS OF SYSTEM TIME \"{text}\" is in the future");
        return Err(SqlError::new(SqlState::InvalidParameterValue, message)
            .with_hint("An interval must be negative, as in '-10m'."));
    }
    let micros = u64::try_from(time + i128::from(EPOCH_DAYS * DAY_MICROS)).unwrap_or(0);
    Ok(Timestamp(Timestamp::from_micros(micros + 1).0 - 1))
}

impl<E: Engine> Session<E> {
    /// Makes the current transaction read the rows as of `time`.
    ///
    /// # Errors
    /// `25P01` outside a transaction, `25001` after its first query, `0A000` for `READ WRITE`, or
    /// as [`parse_stamp`] and [`read_past`](crate::StatementEngine::read_past).
    pub(crate) async fn read_past(&mut self, time: &str, modes: TransactionModes) -> SqlResult<()> {
        // A replay would run the statements in a new transaction, which reads the present.
        self.client.journal.give_up(Obstacle::OtherStatement);
        let transaction = self.context.transaction.as_deref();
        let transaction = transaction.ok_or_else(|| only_in_block("AS OF SYSTEM TIME"))?;
        if !transaction.is_unused() || self.savepoint_count() > 0 {
            let message = "AS OF SYSTEM TIME must be specified before any query";
            return Err(SqlError::new(SqlState::ActiveSqlTransaction, message));
        }
        if modes.read_only == Some(false) {
            return Err(SqlError::unsupported("AS OF SYSTEM TIME in a READ WRITE transaction"));
        }
        let past = {
            let mut settings = self.settings.borrow_mut();
            // One snapshot satisfies every isolation level.
            let (isolation, read_only) = (Some(Isolation::Serializable), Some(true));
            let modes = TransactionModes { isolation, read_only, ..modes };
            settings.set_modes(SetScope::Local, modes)?;
            let may_read_all = &*settings.show(HISTORY_SETTING)?.1 == "on";
            PastSnapshot {
                stamp: parse_stamp(time, settings.text_style(), self.engine.wall())?,
                required_owner: (!may_read_all).then_some(self.context.user),
                loaded: RefCell::default(),
            }
        };
        transaction.enter_statement(false);
        self.engine.read_past(transaction, past, &self.client.shared.interrupt).await
    }
}
