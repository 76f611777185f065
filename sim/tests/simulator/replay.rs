//! Records simulated processes in the same way as real ones, and tests that they replay exactly and
//! that tampering is detected.

use std::io::{Cursor, Read};

use basalt_core::Msg;
use basalt_core::replay::Replay;
use basalt_core::runtime::probe::Canary;
use basalt_core::runtime::{
    DiskError, DiskErrorKind, Event, Inspect, Now, RecordingHeader, RecordingReader,
    RecordingWriter, probe,
};
use basalt_sim::feature::Feature;
use basalt_sim::replay::*;
use basalt_sim::world::{Recordings, World};

use crate::runs::plan_of;

/// Runs a seed and returns the recording of every process, including those ended by kills and power
/// failures.
fn record_processes(family: Feature, seed: u64) -> Vec<(String, Vec<u8>)> {
    let plan = plan_of(&[Feature::Mixed, Feature::Replicated, family], seed);
    let (mut world, recordings) = (World::new(&plan, None, &[]), Recordings::default());
    world.recordings = Some(recordings.clone());
    assert_eq!(world.run(&|| "a panic".to_owned()).verdict.failure, None);
    let recorded = recordings.take().into_iter();
    recorded.map(|(host, writer)| (format!("n{}", host + 1), writer.bytes().to_vec())).collect()
}

fn play(bytes: &[u8]) -> Result<ReplayReport, String> {
    replay("test", Cursor::new(bytes))
}

/// Returns the recording with the most client input from a fixed seed.
fn busiest_recording() -> Vec<u8> {
    let recorded = record_processes(Feature::Network, 1).into_iter().map(|(_, bytes)| bytes);
    recorded.max_by_key(|bytes| statements(bytes)).unwrap()
}

fn statements(bytes: &[u8]) -> usize {
    let mut replay = Replay::new();
    replay.feed(bytes);
    let mut count = 0;
    while let Some(turn) = replay.next_turn().unwrap() {
        count += turn.events.iter().filter(|(_, event)| is_statement(event)).count();
    }
    count
}

fn is_statement(event: &Event<Msg>) -> bool {
    matches!(event, Event::Bytes { .. })
}

/// A function that modifies the events of a turn.
type Change<'a> = &'a dyn Fn(Now, &mut Vec<(Now, Event<Msg>)>);

/// Returns a copy of a recording in which `change` has modified the events of turn `target`. The
/// recorded effects stay the same.
fn rewritten(bytes: &[u8], target: u64, change: Change<'_>) -> Vec<u8> {
    let mut reader = RecordingReader::new();
    reader.feed(bytes);
    let mut writer = RecordingWriter::new(&reader.header().unwrap().unwrap()).unwrap();
    let mut replay = Replay::new();
    replay.feed(bytes);
    while let Some(mut turn) = replay.next_turn().unwrap() {
        if turn.number == target {
            change(turn.now, &mut turn.events);
        }
        for (now, event) in &turn.events {
            writer.event(*now, event).unwrap();
        }
        writer.end_turn(turn.now, &turn.effects);
    }
    writer.bytes().to_vec()
}

/// Returns the number of the first turn after `after` that has an event matching the predicate.
fn turn_with(bytes: &[u8], after: u64, predicate: &dyn Fn(&Event<Msg>) -> bool) -> u64 {
    let mut replay = Replay::new();
    replay.feed(bytes);
    loop {
        let turn = replay.next_turn().unwrap().expect("the recording has such a turn");
        if turn.number > after && turn.events.iter().any(|(_, event)| predicate(event)) {
            return turn.number;
        }
    }
}

#[test]
fn every_simulated_process_replays_exactly() {
    let (mut processes, mut restarts, mut turns) = (0, 0, 0);
    for family in [Feature::Processes, Feature::Disks] {
        for seed in 0..4 {
            let recorded = record_processes(family, seed);
            for (k, (name, bytes)) in recorded.iter().enumerate() {
                let replayed = play(bytes).unwrap();
                let place = format!("{family:?} seed {seed} {name}");
                assert_eq!(replayed.outcome, ReplayOutcome::Same, "{place}");
                assert!(!replayed.ends_mid_turn && replayed.bytes_left == 0, "{place}");
                processes += 1;
                restarts += usize::from(recorded[..k].iter().any(|(earlier, _)| earlier == name));
                turns += replayed.turns;
            }
        }
    }
    assert!(restarts > 10, "{restarts} restarts in {processes} processes");
    assert!(turns > 50_000, "{turns} turns");
}

#[test]
fn changed_program_diverges_at_the_first_affected_turn() {
    let bytes = busiest_recording();
    probe::begin_run(vec![Canary::SkipSyncDir], None);
    let replayed = play(&bytes);
    probe::begin_run(Vec::new(), None);
    let replayed = replayed.unwrap();
    let ReplayOutcome::Diverged { turn, lines } = &replayed.outcome else { panic!("{replayed:?}") };
    assert_eq!((replayed.turns, replayed.exit_status()), (*turn, 1));
    assert!(lines.iter().any(|line| line.starts_with("=> ")), "{lines:?}");
    assert_eq!(play(&bytes).unwrap().outcome, ReplayOutcome::Same);
}

#[test]
fn modified_events_are_detected() {
    let bytes = busiest_recording();
    let half = play(&bytes).unwrap().turns / 2;
    let differs_at = |target: u64, change: Change<'_>| {
        let replayed = play(&rewritten(&bytes, target, change)).unwrap();
        let ReplayOutcome::Diverged { turn, .. } = replayed.outcome else { panic!("{replayed:?}") };
        turn
    };
    let is_disk = |event: &Event<Msg>| matches!(event, Event::DiskDone { .. });

    let statement_turn = turn_with(&bytes, half / 4, &is_statement);
    let divergent_turn =
        differs_at(statement_turn, &|_, events| events.retain(|(_, event)| !is_statement(event)));
    assert!(divergent_turn >= statement_turn, "turn {divergent_turn} before {statement_turn}");

    let inspected = differs_at(half, &|now, events| {
        events.push((now, Event::Inspect { request: 1, subject: Inspect::Health }));
    });
    assert_eq!(inspected, half);

    // A failure of the WAL has an effect at once, unlike one of a file such as `history`.
    let mut written = half;
    let is_detected_at_once = (0..8).any(|_| {
        written = turn_with(&bytes, written, &is_disk);
        let failed = differs_at(written, &|_, events| {
            for (_, event) in events {
                if let Event::DiskDone { result, .. } = event {
                    let message = "no".to_owned();
                    *result = Err(DiskError { kind: DiskErrorKind::Io, message });
                }
            }
        });
        assert!(failed >= written, "turn {failed} before {written}");
        failed == written
    });
    assert!(is_detected_at_once);

    let unchanged = play(&rewritten(&bytes, half, &|_, _| {})).unwrap();
    assert_eq!(unchanged.outcome, ReplayOutcome::Same);
}

#[test]
fn truncated_recording_replays_up_to_the_cut() {
    let bytes = busiest_recording();
    let whole = play(&bytes).unwrap();
    let mut turns = Vec::new();
    for part in 1..20 {
        let cut = bytes.len() * part / 20 + part;
        let replayed = play(&bytes[..cut]).unwrap();
        assert_eq!(replayed.outcome, ReplayOutcome::Same, "cut at {cut}");
        turns.push(replayed.turns);
    }
    assert!(turns.is_sorted() && turns[18] < whole.turns && turns[0] > 0, "{turns:?}");
}

#[test]
fn corrupt_or_foreign_file_is_rejected_with_an_offset() {
    let mut bytes = busiest_recording();
    let place = bytes.len() / 2;
    bytes[place] ^= 4;
    let error = play(&bytes).unwrap_err();
    let offset = error.strip_prefix("at byte ").and_then(|rest| rest.split(':').next());
    let offset: usize = offset.and_then(|text| text.parse().ok()).unwrap();
    assert!(offset <= place && place - offset < 1 << 20, "{error} for byte {place}");

    assert!(play(b"").unwrap_err().contains("not a recording"));
    assert!(play(b"BSLT").unwrap_err().contains("not a recording"));
    assert!(play(b"{\"seed\": 1}").unwrap_err().starts_with("at byte 0: "));
    let header =
        RecordingHeader { seed: [0; 32], program: "0".to_owned(), config: "{}".to_owned() };
    let other = RecordingWriter::new(&header).unwrap();
    let error = play(other.bytes()).unwrap_err();
    assert!(error.contains("missing field"), "{error}");
}

/// A reader that returns the given bytes and then panics.
struct PanickingReader<'a>(&'a [u8]);

impl Read for PanickingReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        assert!(!self.0.is_empty(), "caught");
        self.0.read(buffer)
    }
}

#[test]
fn panic_is_attributed_to_the_next_turn() {
    let bytes = busiest_recording();
    let whole = play(&bytes).unwrap();
    let replayed = replay("test", PanickingReader(&bytes)).unwrap();
    let ReplayOutcome::Crashed { turn, message } = &replayed.outcome else {
        panic!("{replayed:?}")
    };
    assert_eq!((*turn, replayed.exit_status()), (whole.turns + 1, 3));
    assert!(message.contains("caught"), "{message}");
}

#[test]
fn recordings_are_found_by_their_names_in_order() {
    let directory = std::env::temp_dir().join(format!("basalt-replay-{}", std::process::id()));
    std::fs::create_dir_all(&directory).unwrap();
    for name in ["b-001.flight", "a-002.flight", "a-001.flight", "notes.txt"] {
        std::fs::write(directory.join(name), "").unwrap();
    }
    let found = recordings(&directory).unwrap();
    let names: Vec<_> = found.iter().map(|path| path.file_name().unwrap()).collect();
    assert_eq!(names, ["a-001.flight", "a-002.flight", "b-001.flight"]);
    assert_eq!(recordings(&found[1]).unwrap(), found[1..2]);
    std::fs::remove_dir_all(&directory).unwrap();
    assert!(recordings(&directory).is_err());
}
