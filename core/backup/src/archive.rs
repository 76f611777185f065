//! The objects of a backup, and the operations that need no cluster.
//!
//! A backup is a folder whose name, its ID, is the time at which it began:
//!
//! ```text
//!   20261227-095100-123456/start              the cluster, and whether the backup is incremental
//!                          recipients         the public keys, if the backup is encrypted
//!                          data-0000000001    consecutive batches of the stream
//!                          rows-5e1f…         copied rows of one replica set
//!                          data-0000000002    the list of the rows that follow those batches
//!                          complete           the first time to which it can be restored
//!                          data-0000000003    later transactions
//!                          closed             the slot is gone, so no data can follow
//! ```
//! Every object has this form:
//!
//! ```text
//!   "BASALTBK"   version u8   XXH3 u64 of the name and the rest   length u32   LZ4 block
//! ```
//! The checksum covers the name, so an object that was moved or renamed counts as damaged.
//!
//! In an encrypted backup, each `data-` and `rows-` object is wrapped in an age file. A data object
//! then has a *summary* that needs no key: a segment with only its last boundary. That suffices to
//! list, continue and delete backups, so the machine that makes them cannot read them.

use std::collections::BTreeSet;

use basalt_base::{SqlError, SqlResult, SqlState, Timestamp, Wire, wire_struct};
use bytes::Bytes;
use uuid::Uuid;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, xxh3_128};

use crate::compression;
use crate::environment::{Cipher, Decrypted, ObjectStore, Objects, overtaken};
use crate::protocol::{self, Batch, Boundary};

const OBJECT_VERSION: u8 = 1;
const MAGIC: &[u8; 8] = b"BASALTBK";
const ENCRYPTED_MAGIC: &[u8] = b"age-encryption.org/";
const DATA_PREFIX: &str = "data-";
const ROWS_PREFIX: &str = "rows-";
/// The number of objects that are verified between two reports of progress.
pub(crate) const OBJECTS_PER_STEP: usize = 64;
pub(crate) const START: &str = "start";
pub(crate) const RECIPIENTS: &str = "recipients";
pub(crate) const COMPLETE: &str = "complete";
pub(crate) const CLOSED: &str = "closed";

/// The contents of the object `start`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    pub cluster: Uuid,
    pub cluster_name: String,
    /// Whether the backup keeps its slot once it is complete, so that it can be continued.
    pub is_incremental: bool,
}

/// The contents of a data object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Segment {
    pub batches: Vec<Batch>,
    /// The last boundary in this object or an earlier one.
    pub last: Option<Boundary>,
    /// The files with the round of copied rows that follows the batches.
    pub row_files: Vec<String>,
}

/// The contents of the objects `complete` and `closed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Marker {
    /// The number of data objects when the marker was written.
    pub objects: u64,
    /// The stamp that those objects reach.
    pub stamp: Timestamp,
}

/// The state of one backup.
#[derive(Clone, Debug, Default)]
pub struct Backup {
    pub id: String,
    pub origin: Origin,
    /// The sorted public keys for which it is encrypted. Empty if it is not encrypted.
    pub recipients: Vec<String>,
    /// The first stamp as of which it can restore the cluster, or `None` if it is incomplete.
    pub earliest: Option<Timestamp>,
    /// The end of the stored stream, or `None` if there is none. Its cursor is empty if the backup
    /// is incomplete and cannot be decrypted.
    pub last: Option<Boundary>,
    pub is_closed: bool,
    /// The number of the last data object.
    pub objects: u64,
    /// The total size of the objects in bytes.
    pub bytes: u64,
    /// The damage that listing the backup has revealed. Only [`Backup::verify`] reads all objects.
    pub damage: Option<SqlError>,
}

/// The properties of a data object that a restore is planned with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Outline {
    batches: Vec<BatchOutline>,
    row_files: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct BatchOutline {
    part: u32,
    has_changes: bool,
    /// The stamp of the batch's boundary and whether that is consistent, if it has one.
    end: Option<(Timestamp, bool)>,
}

/// The parts of a backup that restore it as of some stamp.
#[derive(Clone, Debug, Default)]
pub(crate) struct RestorePlan {
    /// The parts of each data object, starting with the first.
    pub objects: Vec<ObjectPlan>,
    /// Whether the objects reach the stamp.
    pub is_complete: bool,
    /// The batches since the last boundary.
    unfinished: Vec<BatchNumber>,
}

/// The parts of one data object that a restore needs.
#[derive(Clone, Debug, Default)]
pub(crate) struct ObjectPlan {
    /// The indexes of the batches to apply, in ascending order.
    pub batches: Vec<u32>,
    /// The files with the round of copied rows that follows them.
    pub row_files: Vec<String>,
    /// The index that stands for that round.
    pub round: u32,
}

/// The location of a batch within a backup. The copied rows of an object count as its last batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BatchNumber {
    pub object: u64,
    pub index: u32,
}

/// Returns the time of `stamp`, in a form that SQL accepts.
pub fn format_stamp(stamp: Timestamp) -> String {
    time_of(stamp).strftime("%Y-%m-%d %H:%M:%S%.6f+00").to_string()
}

/// Returns the last stamp of the microsecond that `text` names, such as `2026-12-27 09:51:00+01`.
///
/// # Errors
/// `22007` unless it has a date, a time and an offset from UTC.
pub fn parse_time(text: &str) -> SqlResult<Timestamp> {
    let micros = text.parse().ok().map(|time: jiff::Timestamp| time.as_microsecond());
    let micros = micros.and_then(|micros| u64::try_from(micros).ok());
    let micros = micros.filter(|micros| *micros < Timestamp::MAX.micros()).ok_or_else(|| {
        SqlError::new(SqlState::InvalidDatetimeFormat, format!("invalid time \"{text}\""))
            .with_hint("Give a date, a time and a UTC offset, as in \"2026-12-27 09:51:00+01\".")
    })?;
    Ok(Timestamp(Timestamp::from_micros(micros + 1).0 - 1))
}

fn time_of(stamp: Timestamp) -> jiff::Timestamp {
    jiff::Timestamp::from_microsecond(stamp.micros().cast_signed()).unwrap_or_default()
}

/// Returns the ID of a backup that begins at `stamp`. IDs sort by time.
pub(crate) fn backup_id(stamp: Timestamp) -> String {
    time_of(stamp).strftime("%Y%m%d-%H%M%S-%6f").to_string()
}

/// Returns an unused ID for a backup of `cluster` that begins at `stamp`. It sorts after the
/// cluster's other `backups`, although its stamps stand still after its clock has been set back.
pub(crate) fn next_backup_id(backups: &[Backup], cluster: Uuid, stamp: Timestamp) -> String {
    let own = backups.iter().filter(|backup| backup.origin.cluster == cluster);
    let after_own = own.filter_map(|backup| Some(micros_of_id(&backup.id)? + 1)).max();
    let first = stamp.micros().max(after_own.unwrap_or(0));
    let mut ids = (first..).map(|micros| backup_id(Timestamp::from_micros(micros)));
    ids.find(|id| backups.iter().all(|backup| backup.id != *id)).expect("some ID is unused")
}

/// Returns the microseconds since 1970 that a backup's ID names, or `None` if that is not a stamp.
fn micros_of_id(id: &str) -> Option<u64> {
    let (seconds, fraction) = id.rsplit_once('-')?;
    let time = jiff::civil::DateTime::strptime("%Y%m%d-%H%M%S", seconds).ok()?;
    let seconds = jiff::tz::Offset::UTC.to_timestamp(time).ok()?.as_microsecond();
    let micros = u64::try_from(seconds).ok()? + fraction.parse::<u64>().ok()?;
    (micros < Timestamp::MAX.micros()).then_some(micros)
}

fn is_backup_id(name: &str) -> bool {
    let is_number = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    name.split('-').map(str::len).eq([8, 6, 6]) && name.split('-').all(is_number)
}

pub(crate) fn data_file(number: u64) -> String {
    format!("{DATA_PREFIX}{number:010}")
}

fn checksum(name: &str, body: &[u8]) -> [u8; 8] {
    xxh3_64_with_seed(body, xxh3_64(name.as_bytes())).to_le_bytes()
}

/// Returns the object `name` with the encoded `contents`.
fn seal(name: &str, contents: &[u8]) -> Bytes {
    let mut object = [&MAGIC[..], &[OBJECT_VERSION], &[0; 8]].concat();
    let body = object.len();
    compression::compress(contents, &mut object);
    let sum = checksum(name, &object[body..]);
    object[body - sum.len()..body].copy_from_slice(&sum);
    object.into()
}

/// Returns the compressed contents of the object `name`.
///
/// # Errors
/// `XX001` if it is damaged, or `0A000` if it has an unknown version.
fn unseal(name: &str, object: &Bytes) -> SqlResult<Bytes> {
    let header = object.strip_prefix(MAGIC).and_then(<[u8]>::split_first_chunk::<9>);
    let ([version, sum @ ..], body) = header.ok_or_else(|| damaged(name, "has no valid header"))?;
    if *version != OBJECT_VERSION {
        let subject = format_args!("format version {version} of backup object \"{name}\"");
        return Err(SqlError::unsupported(subject));
    }
    if *sum != checksum(name, body) {
        return Err(damaged(name, "has a wrong checksum"));
    }
    Ok(object.slice_ref(body))
}

/// Decodes the `body` of the object `name`, with the errors of [`unseal`].
fn decompress<T: Wire>(name: &str, body: &Bytes) -> SqlResult<T> {
    match compression::decompress(body).map(protocol::decode) {
        Some(Ok(value)) => Ok(value),
        Some(Err(newer)) if newer.state == SqlState::FeatureNotSupported => Err(newer),
        _ => Err(damaged(name, "cannot be decoded")),
    }
}

/// Returns the object `name`, or its summary if it is encrypted for other keys.
async fn fetch_readable(store: &mut impl Objects, name: &str) -> SqlResult<Decrypted> {
    let file = store.get(name).await?.ok_or_else(|| damaged(name, "is missing"))?;
    match store.cipher().filter(|_| file.starts_with(ENCRYPTED_MAGIC)) {
        Some(cipher) => cipher.decrypt(&file).ok_or_else(|| damaged(name, "cannot be decrypted")),
        None => Ok(Decrypted::Object(file)),
    }
}

/// Returns the object `name`, or fails with `28000` if it is encrypted for other keys.
async fn fetch(store: &mut impl Objects, name: &str) -> SqlResult<Bytes> {
    let Decrypted::Object(object) = fetch_readable(store, name).await? else {
        let message = format!("backup object \"{name}\" is encrypted, and no identity matches");
        return Err(SqlError::new(SqlState::InvalidAuthorizationSpecification, message)
            .with_hint("Give the key file of one of the backup's recipients with --identity."));
    };
    Ok(object)
}

/// Returns the contents of the object `name`.
///
/// # Errors
/// `XX001` if it is missing or damaged, or `28000` if it is encrypted for other keys.
pub(crate) async fn read<T: Wire>(store: &mut impl Objects, name: &str) -> SqlResult<T> {
    decompress(name, &unseal(name, &fetch(store, name).await?)?)
}

/// Checks the object `name` without decoding it, with the errors of [`read`].
pub(crate) async fn check(store: &mut impl Objects, name: &str) -> SqlResult<()> {
    unseal(name, &fetch(store, name).await?).map(drop)
}

/// Stores `batches` of copied rows as the object `name`, as [`create`] does. The object is not part
/// of the backup until a data object lists it.
pub(crate) async fn write_rows(
    store: &mut impl Objects,
    name: &str,
    batches: Vec<Bytes>,
) -> SqlResult<u64> {
    let contents = protocol::encode_rows(&batches, batches.iter().map(Bytes::len).sum());
    drop(batches);
    let mut object = seal(name, &contents);
    drop(contents);
    if let Some(cipher) = encryption(store) {
        object = cipher.encrypt(&object, &[]);
    }
    create(store, name, object).await
}

/// Stores `segment` as the data object `name`, as [`create`] does.
pub(crate) async fn write_segment(
    store: &mut impl Objects,
    name: &str,
    segment: &Segment,
) -> SqlResult<u64> {
    let mut object = seal(name, &protocol::encode(segment));
    if let Some(cipher) = encryption(store) {
        let mut summary = Segment { last: segment.last.clone(), ..Segment::default() };
        // Until the copy is complete, the cursor has the keys of rows.
        if let Some(last) = summary.last.as_mut().filter(|last| !last.is_consistent) {
            last.cursor.clear();
        }
        object = cipher.encrypt(&object, &seal(name, &protocol::encode(&summary)));
    }
    create(store, name, object).await
}

/// Creates the object `name` and returns its size in bytes, or fails with `40001` if it exists.
async fn create(store: &mut impl Objects, name: &str, object: Bytes) -> SqlResult<u64> {
    let bytes = object.len() as u64;
    match store.create(name, object).await? {
        true => Ok(bytes),
        false => Err(overtaken(format!("backup object \"{name}\" already exists"))),
    }
}

/// Returns the cipher for new objects in `store`, or `None` if they are not encrypted.
fn encryption(store: &impl Objects) -> Option<&dyn Cipher> {
    store.cipher().filter(|cipher| !cipher.recipients().is_empty())
}

fn damaged(name: &str, problem: &str) -> SqlError {
    SqlError::new(SqlState::DataCorrupted, format!("backup object \"{name}\" {problem}"))
}

/// Returns whether `store` refuses to create an object that exists, which keeps two jobs from
/// writing to the same backup. It writes and deletes an object with `unique` in its name.
pub async fn has_conditional_writes(store: &mut impl ObjectStore, unique: &str) -> SqlResult<bool> {
    let name = format!("probe-{unique}");
    store.create(&name, Bytes::from_static(MAGIC)).await?;
    let is_overwritten = store.create(&name, Bytes::from_static(MAGIC)).await;
    // A job may have no permission to delete, and nothing reads the object.
    drop(store.delete(&name).await);
    Ok(!is_overwritten?)
}

/// Returns all backups in `store`, oldest first.
pub async fn list(store: &mut impl ObjectStore) -> SqlResult<Vec<Backup>> {
    let mut backups = Vec::new();
    for id in BTreeSet::from_iter(store.folders().await?).into_iter().filter(|id| is_backup_id(id))
    {
        let files = store.files(&id).await?;
        let mut backup = Backup { id, ..Backup::default() };
        match backup.load(store, &files).await {
            Err(error) if error.state == SqlState::IoError => return Err(error),
            loaded => backup.damage = loaded.err(),
        }
        // A job may close a backup after it has been deleted.
        backups.extend(files.iter().any(|(file, _)| file != CLOSED).then_some(backup));
    }
    Ok(backups)
}

/// Returns the backups among `backups`, which are ordered oldest first, that are older than the
/// newest `keep` complete and undamaged ones of the same cluster. The backup that a cluster's next
/// incremental backup would continue is never among them, and an incremental backup is kept until
/// a complete one has taken over or has a later state.
pub fn expired(backups: &[Backup], keep: usize) -> Vec<&Backup> {
    let is_expired = |backup: &&Backup| {
        let cluster = backup.origin.cluster;
        // The cluster of a backup that has lost its first object is unknown.
        let is_related = |other: &&Backup| cluster.is_nil() || other.origin.cluster == cluster;
        let newer = || backups.iter().filter(is_related).filter(|other| other.id > backup.id);
        let is_open = |backup: &Backup| backup.origin.is_incremental && !backup.is_closed;
        let usable = || newer().filter(|other| other.earliest.is_some() && other.damage.is_none());
        let is_successor = |other: &Backup| {
            !backup.origin.is_incremental || is_open(other) || other.latest() >= backup.latest()
        };
        usable().count() >= keep.max(1)
            && usable().any(is_successor)
            && (!is_open(backup) || newer().any(is_open))
    };
    backups.iter().filter(is_expired).collect()
}

impl Outline {
    pub fn of(segment: Segment) -> Outline {
        let outline = |batch: &Batch| BatchOutline {
            part: batch.part,
            has_changes: !batch.changes.is_empty(),
            end: batch.end.as_ref().map(|end| (end.stamp, end.is_consistent)),
        };
        let batches = segment.batches.iter().map(outline).collect();
        Outline { batches, row_files: segment.row_files }
    }
}

impl RestorePlan {
    /// Adds the next data object, `name`, up to the first consistent boundary that reaches `until`.
    /// Fails with `XX001` if it does not continue the previous one.
    pub fn add(&mut self, name: &str, outline: Outline, until: Timestamp) -> SqlResult<()> {
        let at = self.objects.len();
        self.objects.push(ObjectPlan { round: outline.batches.len() as u32, ..Default::default() });
        for (index, batch) in (0..).zip(outline.batches) {
            if batch.part == 0 {
                // The unfinished transaction was read again from its start.
                for BatchNumber { object, index } in self.unfinished.drain(..) {
                    self.objects[object as usize - 1].batches.retain(|other| *other != index);
                }
            } else if batch.part as usize != self.unfinished.len() {
                return Err(damaged(name, "is out of sequence"));
            }
            self.objects[at].batches.extend(batch.has_changes.then_some(index));
            match batch.end {
                Some((stamp, true)) if stamp >= until => {
                    self.is_complete = true;
                    return Ok(());
                }
                Some(_) => self.unfinished.clear(),
                None => self.unfinished.push(BatchNumber { object: at as u64 + 1, index }),
            }
        }
        self.objects[at].row_files = outline.row_files;
        Ok(())
    }
}

impl Backup {
    /// Returns the name of the replication slot that feeds this backup.
    pub fn slot(&self) -> String {
        format!("backup_{}", self.id.replace('-', "_"))
    }

    /// Returns the last stamp as of which it can restore the cluster, or `None` if there is none.
    pub fn latest(&self) -> Option<Timestamp> {
        self.earliest.and(self.last.as_ref()).map(|last| last.stamp)
    }

    /// Returns the name of the object `file` of this backup.
    pub(crate) fn name(&self, file: &str) -> String {
        format!("{}/{file}", self.id)
    }

    /// Returns the contents of `file`, with the errors of [`read`].
    async fn read<T: Wire>(&self, store: &mut impl ObjectStore, file: &str) -> SqlResult<T> {
        read(store, &self.name(file)).await
    }

    /// Returns the name of the next data object.
    pub(crate) fn next_object(&self) -> String {
        self.name(&data_file(self.objects + 1))
    }

    /// Returns a name for a file of rows that the next data object may list. `attempt` must differ
    /// from that of every other task that has run since the last data object.
    pub(crate) fn row_file(&self, attempt: (Timestamp, u64)) -> String {
        format!("{ROWS_PREFIX}{:032x}", xxh3_128(&protocol::encode(&(self.objects, attempt))))
    }

    /// Creates the next data object, or fails with `40001` if it exists.
    pub(crate) async fn append(
        &mut self,
        store: &mut impl ObjectStore,
        segment: &Segment,
    ) -> SqlResult<()> {
        let bytes = write_segment(store, &self.next_object(), segment).await?;
        self.record_object(bytes, segment.last.clone());
        Ok(())
    }

    /// Records that the next data object has been created with `bytes`, and ends at `last`.
    pub(crate) fn record_object(&mut self, bytes: u64, last: Option<Boundary>) {
        (self.objects, self.bytes, self.last) = (self.objects + 1, self.bytes + bytes, last);
    }

    /// Creates `file`, which is never encrypted, or fails with `40001` if it exists.
    pub(crate) async fn write(
        &mut self,
        store: &mut impl ObjectStore,
        file: &str,
        value: &impl Wire,
    ) -> SqlResult<()> {
        let name = self.name(file);
        self.bytes += create(store, &name, seal(&name, &protocol::encode(value))).await?;
        Ok(())
    }

    /// Reads the markers and the last data object. `files` is the listing of the folder.
    async fn load(
        &mut self,
        store: &mut impl ObjectStore,
        files: &[(String, u64)],
    ) -> SqlResult<()> {
        let has = |file: &str| files.iter().any(|(name, _)| name == file);
        let number = |(name, _): &(String, u64)| name.strip_prefix(DATA_PREFIX)?.parse().ok();
        let numbers: BTreeSet<u64> = files.iter().filter_map(number).collect();
        self.objects = numbers.last().copied().unwrap_or(0);
        self.bytes = files.iter().map(|(_, bytes)| bytes).sum();
        self.is_closed = has(CLOSED);
        self.origin = self.read(store, START).await?;
        if has(RECIPIENTS) {
            self.recipients = self.read(store, RECIPIENTS).await?;
        }
        for file in [COMPLETE, CLOSED].into_iter().filter(|file| has(file)) {
            let marker: Marker = self.read(store, file).await?;
            self.objects = self.objects.max(marker.objects);
            self.earliest = self.earliest.or((file == COMPLETE).then_some(marker.stamp));
        }
        if self.objects > 0 {
            let name = self.name(&data_file(self.objects));
            let (Decrypted::Object(object) | Decrypted::Summary(object)) =
                fetch_readable(store, &name).await?;
            self.last = decompress::<Segment>(&name, &unseal(&name, &object)?)?.last;
        }
        let has_ended = self.is_closed && self.last.as_ref().is_some_and(|last| last.is_consistent);
        if has_ended && !has(COMPLETE) {
            return Err(damaged(&self.name(COMPLETE), "is missing"));
        }
        match (1..=self.objects).find(|number| !numbers.contains(number)) {
            Some(missing) => Err(damaged(&self.name(&data_file(missing)), "is missing")),
            None => Ok(()),
        }
    }

    /// Reads and checks the objects that restore the cluster as of `until`.
    ///
    /// # Errors
    /// `XX001` if one is missing or damaged, or `55000` if the backup does not reach `until`.
    pub async fn verify(&self, store: &mut impl ObjectStore, until: Timestamp) -> SqlResult<()> {
        let mut plan = self.begin_plan(store).await?;
        while let Some(object) = self.unplanned_objects(&plan, until)?.first() {
            let outline = Outline::of(read(store, object).await?);
            plan.add(object, outline, until)?;
        }
        for file in plan.objects.iter().flat_map(|object| &object.row_files) {
            check(store, &self.name(file)).await?;
        }
        Ok(())
    }

    /// Checks the markers that a restore needs, and returns a plan without objects.
    pub(crate) async fn begin_plan(&self, store: &mut impl ObjectStore) -> SqlResult<RestorePlan> {
        self.read::<Origin>(store, START).await?;
        self.read::<Marker>(store, COMPLETE).await?;
        Ok(RestorePlan::default())
    }

    /// Returns the names of the next few data objects that `plan` lacks, which are none once it is
    /// complete. Fails with `55000` if the backup does not reach `until`.
    pub(crate) fn unplanned_objects(
        &self,
        plan: &RestorePlan,
        until: Timestamp,
    ) -> SqlResult<Vec<String>> {
        let first = plan.objects.len() as u64 + 1;
        if plan.is_complete {
            return Ok(Vec::new());
        } else if first > self.objects {
            let message = format!("backup {} ends before {}", self.id, format_stamp(until));
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message));
        }
        let numbers = (first..=self.objects).take(OBJECTS_PER_STEP);
        Ok(numbers.map(|number| self.name(&data_file(number))).collect())
    }

    /// Deletes the backup. If that is interrupted, the rest cannot be restored.
    pub async fn delete(&self, store: &mut impl ObjectStore) -> SqlResult<()> {
        let files = BTreeSet::from_iter(store.files(&self.id).await?.into_iter().map(|of| of.0));
        let rows = files.iter().filter(|file| file.starts_with(ROWS_PREFIX)).cloned();
        let data = (1..=self.objects).rev().map(data_file).chain(rows);
        let all = [COMPLETE.to_owned()].into_iter().chain(data);
        let all = all.chain([CLOSED, RECIPIENTS, START].map(Into::into));
        // Some stores report the deletion of a missing object as an ordinary failure. Only a
        // directory can have an empty folder, which a deletion removes.
        for file in all.filter(|file| files.contains(file) || files.is_empty()) {
            store.delete(&self.name(&file)).await?;
        }
        Ok(())
    }
}

wire_struct!(Origin { cluster, cluster_name, is_incremental });
wire_struct!(Segment {
    batches,
    last,
    #[since(2)]
    row_files
});
wire_struct!(Outline { batches, row_files });
wire_struct!(BatchOutline { part, has_changes, end });
wire_struct!(Marker { objects, stamp });
wire_struct!(BatchNumber { object, index });
