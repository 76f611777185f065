//! The SQL functions that create, read, advance and drop replication slots, and that return the
//! current position.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_pgwire::replication_command::CommandOption;
use basalt_sysviews::pg_catalog::record_text;
use basalt_types::SqlType::{Bytea, Name, PgLsn, Text, Xid};
use basalt_types::{Datum, lsn};

use crate::services::fiber::StatementFiber;
use crate::services::wait::{self, unless_interrupted};
use crate::statements::query::statement::call_context::CallContext;
use crate::topology::feed::position::Position;
use crate::topology::feed::reader::{FeedEvent, FeedReader};
use crate::topology::feed::slots::{IfActive, current_position};
use crate::topology::publisher::decoder::{CHANGES_PER_STEP, Decoder, PluginKind};
use crate::topology::publisher::output_plugin::{invalid_option, xid};
use crate::topology::publisher::session_slots::{
    CREATE_COMMAND, DROP_COMMAND, SessionSlots, check_replication_role, confirm,
};

/// The share of a statement's memory that the changes which one call returns may take.
const RESULT_SHARE: usize = 4;

/// A call of a function that uses a slot.
enum SlotCall<'a> {
    Create { plugin: &'a str, is_temporary: bool },
    Drop,
    Advance { to: Position },
    Read(ReadCall),
}

/// A call of `pg_logical_slot_get_changes` or one of its variants.
struct ReadCall {
    /// The position before which the returned transactions have committed.
    end: Position,
    /// The number of rows after which no further transaction is returned.
    rows: usize,
    options: Vec<CommandOption>,
    consumes: bool,
    is_binary: bool,
}

/// The rows that a [`ReadCall`] has produced.
struct Changes {
    decoder: Decoder,
    is_binary: bool,
    rows_wanted: usize,
    records: Vec<Datum>,
    bytes: usize,
}

impl CallContext<'_> {
    /// Evaluates `name(args)`, or returns `None` if it is not one of these functions.
    pub fn call_slot_function(&self, name: &str, args: &[Datum]) -> Option<SqlResult<Datum>> {
        if name.starts_with("pg_current_wal_") {
            let position =
                |fiber: &StatementFiber<'_>| fiber.wait(current_position(fiber.config.instance));
            return Some(self.fiber().and_then(position).map(|position| lsn::to_datum(position.0)));
        }
        let call = SlotCall::parse(name, args).transpose()?;
        Some(call.and_then(|call| self.use_slot(&args[0], call)))
    }

    fn use_slot(&self, name: &Datum, call: SlotCall<'_>) -> SqlResult<Datum> {
        let context = self.statement.context;
        self.with_state(|state| {
            let ring = state.replicas.ring_for(context)?;
            let allowed =
                check_replication_role(&ring.catalog, context.user, "use replication slots");
            if let (Err(error), Some(command), Datum::Text(name)) =
                (&allowed, call.audited_command(), name)
            {
                state.security.audit_slot(&state.clients, context, command, name, Some(error));
            }
            allowed
        })?;
        let Datum::Text(name) = name else { return Err(null_argument("slot name")) };
        if context.is_remote {
            return Err(SqlError::unsupported("using a replication slot in a forwarded statement"));
        }
        self.require_all_buckets()?;
        let fiber = self.begin_irreversible_call()?;
        let (instance, interrupt) = (fiber.config.instance, fiber.config.interrupt);
        fiber.wait_to_end(Box::pin(call.run(SessionSlots { instance, context, interrupt }, name)))
    }
}

impl<'a> SlotCall<'a> {
    fn parse(function: &str, args: &'a [Datum]) -> SqlResult<Option<SlotCall<'a>>> {
        Ok(Some(match (function, args) {
            ("pg_create_logical_replication_slot", [_, Datum::Text(plugin), is_temporary, _]) => {
                SlotCall::Create { plugin, is_temporary: matches!(is_temporary, Datum::Bool(true)) }
            }
            ("pg_drop_replication_slot", _) => SlotCall::Drop,
            ("pg_replication_slot_advance", [_, to]) => match lsn::from_datum(to)? {
                0 => return Err(invalid_option("invalid target WAL LSN")),
                to => SlotCall::Advance { to: Position(to) },
            },
            (_, [_, end, rows, options]) if function.starts_with("pg_logical_slot_") => {
                let end = if end.is_null() { 0 } else { lsn::from_datum(end)? };
                SlotCall::Read(ReadCall {
                    end: Position(if end == 0 { u64::MAX } else { end }),
                    rows: match rows {
                        Datum::Int4(rows) if *rows != 0 => usize::try_from(*rows).unwrap_or(0),
                        _ => usize::MAX,
                    },
                    options: parse_options(options)?,
                    consumes: function.contains("_get_"),
                    is_binary: function.contains("_binary_"),
                })
            }
            _ => return Ok(None),
        }))
    }

    /// Returns the command as which the audit log records the call, or `None` if it does not.
    fn audited_command(&self) -> Option<&'static str> {
        match self {
            SlotCall::Create { .. } => Some(CREATE_COMMAND),
            SlotCall::Drop => Some(DROP_COMMAND),
            SlotCall::Advance { .. } | SlotCall::Read(_) => None,
        }
    }

    async fn run(self, slots: SessionSlots<'_>, name: &str) -> SqlResult<Datum> {
        let position = match self {
            SlotCall::Create { plugin, is_temporary } => {
                slots.create(name, plugin, is_temporary, None).await?
            }
            SlotCall::Drop => {
                return slots.drop_slot(name, IfActive::Fail).await.map(|()| Datum::text(""));
            }
            SlotCall::Advance { to } => advance(slots, name, to).await?,
            SlotCall::Read(call) => return read_changes(slots, name, call).await,
        };
        let record = record_text(&[(Name, Datum::text(name)), (PgLsn, lsn::to_datum(position.0))]);
        Ok(Datum::Array([record].into_iter().collect()))
    }
}

fn parse_options(options: &Datum) -> SqlResult<Vec<CommandOption>> {
    let Datum::Array(options) = options else { return Err(null_argument("options array")) };
    let options: Vec<&Datum> = options.iter().collect();
    let pair = |pair: &[&Datum]| match pair {
        [Datum::Text(name), Datum::Text(value)] => Ok((name.to_string(), Some(value.to_string()))),
        [_] => Err("array must have even number of elements"),
        _ => Err("array must not contain nulls"),
    };
    let pairs = options.chunks(2).map(pair).collect::<Result<_, _>>();
    pairs.map_err(|message| SqlError::new(SqlState::FeatureNotSupported, message))
}

fn null_argument(name: &str) -> SqlError {
    SqlError::new(SqlState::NullValueNotAllowed, format!("{name} must not be null"))
}

/// Confirms the transactions before `to`, and returns the slot's new position.
async fn advance(slots: SessionSlots<'_>, name: &str, to: Position) -> SqlResult<Position> {
    let (mut reader, _) = slots.open(name, Position(0)).await?;
    let confirmed = reader.position();
    // Positions with no commit between them are equivalent, and the slot shows the last of them.
    if to.confirmed_stamp() < confirmed.confirmed_stamp() {
        let (to, confirmed) = (lsn::format(to.0), lsn::format(confirmed.0));
        let message = format!("cannot advance replication slot to {to}, minimum is {confirmed}");
        return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message));
    }
    let end = read_until(slots, &mut reader, to, None).await?;
    confirm(reader.lease(), end);
    slots.release(reader.lease()).await?;
    Ok(Position::after_group(reader.lease().confirmed.get()))
}

async fn read_changes(slots: SessionSlots<'_>, name: &str, call: ReadCall) -> SqlResult<Datum> {
    let (mut reader, plugin) = slots.open(name, Position(0)).await?;
    let decoder = Decoder::new(plugin, &call.options, slots.context, reader.catalog())?;
    if plugin == PluginKind::PgOutput && !call.is_binary {
        let message = "logical decoding output plugin \"pgoutput\" produces binary output, but the \
                       function expects textual data";
        return Err(SqlError::new(SqlState::FeatureNotSupported, message));
    }
    let (is_binary, rows_wanted) = (call.is_binary, call.rows);
    let mut changes = Changes { decoder, is_binary, rows_wanted, records: Vec::new(), bytes: 0 };
    let end = read_until(slots, &mut reader, call.end, Some(&mut changes)).await?;
    if call.consumes {
        confirm(reader.lease(), end);
    }
    slots.release(reader.lease()).await?;
    Ok(Datum::Array(changes.records.into_iter().collect()))
}

/// Reads the transactions that have committed by now and before `end`, or until `changes` has
/// enough rows. Returns the position before which all have been read.
async fn read_until(
    slots: SessionSlots<'_>,
    reader: &mut FeedReader,
    end: Position,
    mut changes: Option<&mut Changes>,
) -> SqlResult<Position> {
    let end = end.min(current_position(slots.instance).await?);
    let mut group = Position(0);
    loop {
        reader.skip_wait();
        let event = unless_interrupted(slots.interrupt, reader.next(slots.instance)).await;
        slots.interrupt.check()?;
        let event = event.expect("only an interrupt ends the wait")?;
        match event {
            FeedEvent::Begin(next) if next.commit() >= end => return Ok(end),
            FeedEvent::Keepalive(position) if position >= end => return Ok(end),
            FeedEvent::Begin(next) => group = next,
            _ => {}
        }
        let Some(changes) = &mut changes else { continue };
        let is_commit = matches!(event, FeedEvent::Commit(_));
        changes.decoder.set_catalog(reader.catalog());
        changes.add(slots, group, event).await?;
        if is_commit && changes.records.len() >= changes.rows_wanted {
            return Ok(group.commit_end());
        }
    }
}

impl Changes {
    /// Decodes an `event` of the transaction at `group`. Fails with `54000` if the rows get too
    /// large.
    async fn add(
        &mut self,
        slots: SessionSlots<'_>,
        group: Position,
        event: FeedEvent,
    ) -> SqlResult<()> {
        let Changes { decoder, is_binary, records, bytes, .. } = self;
        let mut unplaced = Vec::new();
        let mut sink = |position: Position, message: &[u8]| {
            let data = match is_binary {
                true => (Bytea, Datum::Bytea(message.into())),
                false => (Text, Datum::text(&*String::from_utf8_lossy(message))),
            };
            // A description has no position in the stream, and here that of the change after it.
            unplaced.push(data);
            if position == Position(0) {
                return;
            }
            for data in unplaced.drain(..) {
                let position = (PgLsn, lsn::to_datum(position.0));
                let record = record_text(&[position, (Xid, Datum::Oid(xid(group))), data]);
                *bytes += record.memory_bytes();
                records.push(record);
            }
        };
        match event {
            FeedEvent::Begin(_) => decoder.begin(group),
            FeedEvent::Truncate(tables, options, position) => {
                decoder.truncate(tables, options, position, &mut sink)?
            }
            FeedEvent::Changes(changes) => {
                for step in changes.chunks(CHANGES_PER_STEP) {
                    wait::yield_if_slice_spent(slots.instance).await;
                    decoder.changes(step, &mut sink)?;
                    slots.instance.borrow().env.charge_rows(step.len());
                }
            }
            FeedEvent::Commit(_) => decoder.commit(&mut sink),
            FeedEvent::Keepalive(_) | FeedEvent::Catalog { .. } => {}
        }
        if *bytes > slots.instance.borrow().env.config.limits.statement_memory / RESULT_SHARE {
            let message = "the changes are too large to return from one call";
            return Err(SqlError::new(SqlState::ProgramLimitExceeded, message)
                .with_hint("Pass a smaller upto_nchanges, or use a replication connection."));
        }
        Ok(())
    }
}
