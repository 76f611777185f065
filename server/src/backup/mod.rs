//! `basalt backup` and `basalt restore`, which run the jobs of `basalt-backup` on real connections
//! and object stores.

mod age;
mod grant;
mod migrate;
mod report;
mod session;
mod store;
mod timeouts;
mod worker;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use basalt_core::backup::archive::{self, Backup, format_stamp};
use basalt_core::backup::backup::{Mode, Options, back_up};
use basalt_core::backup::environment::{Session, run_blocking};
use basalt_core::backup::protocol::{Description, Request, TableNames, decode};
use basalt_core::backup::restore;
use basalt_core::base::{SqlError, SqlResult, Timestamp};
use basalt_core::catalog::databases::DEFAULT_NAME;
use basalt_core::cluster::feed_position::Position;
use basalt_core::types::lsn;
use uuid::Uuid;

use crate::arguments::{
    BackupArguments, BackupCommand, LocationArguments, RestoreArguments, SessionArguments,
};
use crate::print_stdout;
use crate::shell::{Connection, Target, text_table};
use age::Keys;
pub use migrate::run_migrate;
use session::ClusterSession;
use store::{Creation, Store};
pub use worker::start_worker;

/// Runs `basalt backup` or one of its subcommands.
pub fn run_backup(arguments: BackupArguments) -> Result<ExitCode> {
    match arguments.command {
        Some(BackupCommand::List { from }) => list(&mut open(&from, &[])?),
        Some(BackupCommand::Verify { from, keys, backup, connect }) => {
            // The cluster is asked first, because it records a backup only after it is stored.
            let recorded = connect.as_deref().map(recorded_backup).transpose()?.flatten();
            let reported_to = connect.filter(|_| backup.is_none() && recorded.is_some());
            let verified = verify(&mut open(&from, &keys.identity)?, backup, recorded);
            if let Some(address) = reported_to
                && let Err(error) = record_verification(address, verified.is_err())
            {
                eprintln!("warning: the cluster has not recorded the result: {error}");
            }
            verified
        }
        Some(BackupCommand::Prune { from, keep }) => prune(&mut open(&from, &[])?, keep.into()),
        None => create(&arguments),
    }
    .map(|()| ExitCode::SUCCESS)
}

/// Runs `basalt restore`.
pub fn run_restore(arguments: RestoreArguments) -> Result<ExitCode> {
    let until = match (&arguments.time, &arguments.lsn) {
        (Some(time), _) => Some(archive::parse_time(time).map_err(with_hint)?),
        (_, Some(text)) => Some(Position(lsn::parse(text).map_err(with_hint)?).confirmed_stamp()),
        (None, None) => None,
    };
    let database = selection(&arguments)?;
    let mut store = open(&arguments.from, &arguments.keys.identity)?;
    let mut session = ClusterSession::open(&arguments.cluster, "basalt restore")?;
    let subject = database.as_ref().map(|selection| match selection.tables.is_empty() {
        true => format!("database {} from ", selection.name),
        false => format!("{} from ", selection.describe()),
    });
    let is_position = arguments.lsn.is_some();
    let options = restore::Options { backup: arguments.backup, until, is_position, database };
    let point = complete(restore::restore(&mut session, &mut store, &options))?;
    drop(session);
    print_stdout(&format!(
        "Restored {}backup {} as of {}\n",
        subject.unwrap_or_default(),
        point.backup,
        format_stamp(point.until)
    ));
    Ok(ExitCode::SUCCESS)
}

/// Returns the database or the tables to restore, or `None` for the whole cluster.
fn selection(arguments: &RestoreArguments) -> Result<Option<restore::Selection>> {
    let RestoreArguments { database, table, new_names, .. } = arguments;
    ensure!(
        new_names.is_empty() || new_names.len() == table.len().max(1),
        "--as must be given once for the database, or once for each --table"
    );
    if table.is_empty() {
        return Ok(database.clone().map(|source| {
            let name = new_names.first().unwrap_or(&source).clone();
            restore::Selection { source, name, tables: Vec::new() }
        }));
    }
    let source = database.as_deref().unwrap_or(DEFAULT_NAME).to_owned();
    let names = |(at, source): (usize, &String)| TableNames {
        source: source.clone(),
        name: new_names.get(at).cloned(),
    };
    let tables = table.iter().enumerate().map(names).collect();
    Ok(Some(restore::Selection { name: source.clone(), source, tables }))
}

/// Opens existing backups, which are decrypted with the keys in `identity_files`.
fn open(from: &LocationArguments, identity_files: &[PathBuf]) -> Result<Store> {
    Store::open(&from.location, Keys::new(&[], identity_files)?)
}

fn create(arguments: &BackupArguments) -> Result<()> {
    let keys = Keys::new(&arguments.recipient, &[])?;
    let mode = match (arguments.continuous, arguments.incremental) {
        (true, _) => Mode::Continuous(Duration::from_secs(arguments.interval.unwrap_or(1))),
        (_, true) => Mode::Incremental,
        _ => Mode::Full,
    };
    let mut session = ClusterSession::open(&arguments.cluster, "basalt backup")?;
    hide_new_files();
    let mut store = Store::create(arguments.to.as_deref().context("--to is required")?, keys)?;
    warn_about_overwrites(&mut store)?;
    let backup =
        complete(back_up(&mut session, &mut store, Options { mode, starts_over: arguments.full }))?;
    drop(session);
    print_stdout(&format!("Backup {} {}\n", backup.id, coverage(&backup)));
    Ok(())
}

/// Denies other users the access to the files that this process creates. Backups have all data and
/// the password hashes, and `object_store` cannot set a file's mode.
fn hide_new_files() {
    let others = rustix::fs::Mode::RWXO;
    rustix::process::umask(rustix::process::umask(others) | others);
}

/// Prints a warning if `store` lacks conditional writes. The backup can go on, because the
/// cluster's slot normally keeps two jobs apart too.
fn warn_about_overwrites(store: &mut Store) -> Result<()> {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    let unique = format!("{}-{}", now.as_nanos(), std::process::id());
    let refuses_overwrite = complete(archive::has_conditional_writes(store, &unique))?;
    let problem = match store.creation {
        Creation::Atomic if refuses_overwrite => return Ok(()),
        Creation::Atomic | Creation::Ignored => {
            store.creation = Creation::Ignored;
            "the store ignores conditional writes (If-None-Match)"
        }
        Creation::Unsupported if store.directory().is_some() => {
            "the file system does not support hard links"
        }
        Creation::Unsupported => "the store does not support conditional writes (If-None-Match)",
    };
    eprintln!("warning: {problem}, so two backup commands that run at once could damage a backup");
    Ok(())
}

/// Describes the times as of which `backup` can restore its cluster.
fn coverage(backup: &Backup) -> String {
    match backup.earliest.zip(backup.latest()) {
        Some((first, last)) if first == last => format!("has the state at {}", format_stamp(last)),
        Some((first, last)) => format!("covers {} to {}", format_stamp(first), format_stamp(last)),
        None => "is incomplete".to_owned(),
    }
}

fn list(store: &mut Store) -> Result<()> {
    let row = |backup: &Backup| {
        let state = match backup {
            Backup { damage: Some(_), .. } => "damaged",
            Backup { earliest: None, .. } => "incomplete",
            Backup { is_closed: true, .. } => "closed",
            _ => "open",
        };
        let time = |stamp: Option<Timestamp>| stamp.map(format_stamp).unwrap_or_default();
        let size = format!("{:.1} MB", backup.bytes as f64 / f64::from(1 << 20));
        let encrypted = if backup.recipients.is_empty() { "no" } else { "yes" };
        let (id, cluster) = (backup.id.clone(), backup.origin.cluster_name.clone());
        vec![
            id,
            cluster,
            state.to_owned(),
            time(backup.earliest),
            time(backup.latest()),
            size,
            encrypted.to_owned(),
        ]
    };
    let rows = complete(archive::list(store))?.iter().map(row).collect();
    print_stdout(&text_table(
        &["backup", "cluster", "state", "earliest", "latest", "size", "encrypted"],
        rows,
    ));
    Ok(())
}

/// The last backup that a cluster has recorded.
struct RecordedBackup {
    cluster: Uuid,
    /// The time that the backup restores, in microseconds since 1970.
    end_micros: u64,
}

/// Returns the last backup of the cluster at the admin socket or URL `address`, if it has had one.
fn recorded_backup(address: &str) -> Result<Option<RecordedBackup>> {
    let mut connection = Connection::open(Target::from_socket_or_url(address)?)?;
    let reply = connection.execute(
        "SELECT (extract(epoch FROM last_backup_time) * 1000000)::int8 FROM basalt_stat_backup",
    )?;
    let Some(end_micros) = reply.single_value().map(str::parse).transpose()? else {
        return Ok(None);
    };
    let arguments =
        SessionArguments { connect: vec![address.to_owned()], jobs: 1, through_command: true };
    let mut session = ClusterSession::open(&arguments, "basalt backup")?;
    let described = complete(session.execute(Request::Describe.encode()))?;
    let Description { cluster, .. } = decode(described).map_err(with_hint)?;
    Ok(Some(RecordedBackup { cluster, end_micros }))
}

/// Tells the cluster at the admin socket or URL `address` whether a verification has failed.
fn record_verification(address: String, has_failed: bool) -> Result<()> {
    let arguments = SessionArguments { connect: vec![address], jobs: 1, through_command: true };
    let mut session = ClusterSession::open(&arguments, "basalt backup")?;
    complete(session.execute(Request::RecordVerification { has_failed }.encode())).map(drop)
}

/// Fails unless one of `backups` reaches the end of the `recorded` one. A backup that has lost its
/// newest objects is otherwise indistinguishable from one that ended earlier.
fn check_end(backups: &[Backup], recorded: &RecordedBackup) -> Result<()> {
    let own = backups.iter().filter(|backup| backup.origin.cluster == recorded.cluster);
    let end = own.filter_map(Backup::latest).max();
    ensure!(
        end.is_some_and(|end| end.micros() >= recorded.end_micros),
        "the cluster has recorded a backup up to {}, but no backup reaches that time: its newest \
         objects are lost, or it is at another location",
        format_stamp(Timestamp::from_micros(recorded.end_micros))
    );
    Ok(())
}

fn verify(store: &mut Store, id: Option<String>, recorded: Option<RecordedBackup>) -> Result<()> {
    let mut backups = complete(archive::list(store))?;
    backups.retain(|backup| id.as_ref().is_none_or(|id| *id == backup.id));
    let mut damaged = 0;
    for backup in &backups {
        let checked = match (&backup.damage, backup.latest()) {
            (Some(damage), _) => Err(with_hint(damage.clone())),
            (None, Some(latest)) => complete(backup.verify(store, latest)),
            (None, None) => Ok(()),
        };
        damaged += usize::from(checked.is_err());
        print_stdout(&match checked {
            Ok(()) if backup.earliest.is_none() => format!("Backup {} is incomplete\n", backup.id),
            Ok(()) => format!("Backup {} is intact and {}\n", backup.id, coverage(backup)),
            Err(error) => format!("Backup {} cannot be restored: {error}\n", backup.id),
        });
    }
    ensure!(damaged == 0, "{damaged} of {} backups failed verification", backups.len());
    if backups.iter().all(|backup| backup.earliest.is_none()) {
        bail!(
            "there is no complete backup{} at this location",
            id.map(|id| format!(" \"{id}\"")).unwrap_or_default()
        );
    }
    recorded.map_or(Ok(()), |recorded| check_end(&backups, &recorded))
}

fn prune(store: &mut Store, keep: usize) -> Result<()> {
    let backups = complete(archive::list(store))?;
    let expired = archive::expired(&backups, keep);
    for backup in &expired {
        complete(backup.delete(store))?;
        print_stdout(&format!("Deleted backup {}\n", backup.id));
    }
    print_stdout(&format!("Backups left: {}\n", backups.len() - expired.len()));
    Ok(())
}

fn complete<T>(job: impl Future<Output = SqlResult<T>>) -> Result<T> {
    run_blocking(job).map_err(with_hint)
}

/// Converts `error` to one line, together with its detail and hint.
fn with_hint(error: SqlError) -> anyhow::Error {
    let sentence = |text: &String| format!("{}.", text.trim_end_matches('.'));
    let more: Vec<String> =
        error.fields.detail.iter().chain(&error.fields.hint).map(sentence).collect();
    match more.is_empty() {
        true => anyhow!("{}", error.message),
        false => anyhow!("{}. {}", error.message, more.join(" ")),
    }
}

#[cfg(test)]
mod tests {
    use basalt_core::base::{SqlError, SqlState};

    #[test]
    fn detail_and_hint_are_separate_sentences() {
        let error = SqlError::new(SqlState::OutOfMemory, "out of memory")
            .with_detail("9 more exceed 85 %")
            .with_hint("Delete rows.");
        let text = super::with_hint(error).to_string();
        assert_eq!(text, "out of memory. 9 more exceed 85 %. Delete rows.");
    }
}
