//! Metamorphic tests: transformations of a history that must not change its verdict.

use std::collections::BTreeMap;

use basalt_jepsen::generator::{Engine, GeneratorOptions, generate};
use basalt_jepsen::history::read::{Format, read_history};
use basalt_jepsen::history::write::write_history;
use basalt_jepsen::history::{Atom, Function, History, OperationId, Step};
use basalt_jepsen::{CheckOptions, check_list_append};

/// Serializes a history as EDN, applies `change` to each line, and parses the result.
fn rewritten(history: &History, change: impl Fn(&str) -> String) -> History {
    let mut bytes = Vec::new();
    write_history(history, Format::Edn, &mut bytes).unwrap();
    let text = String::from_utf8(bytes).unwrap();
    let changed: Vec<String> = text.lines().map(change).collect();
    read_history(changed.join("\n").as_bytes(), Format::Edn).unwrap()
}

fn counts(history: &History, threads: usize) -> Vec<(String, usize)> {
    let options = CheckOptions { threads, examples_max: 1 };
    let verdict = check_list_append(history, &options).unwrap();
    verdict.counts.iter().map(|(kind, count)| (kind.name().to_string(), *count)).collect()
}

fn each_history(run: impl Fn(&History, &str)) {
    for engine in Engine::ALL {
        for seed in 0..3 {
            let options =
                GeneratorOptions { seed, operations: 400, ..GeneratorOptions::new(engine) };
            run(&generate(&options), &format!("{} {seed}", engine.name()));
        }
    }
}

#[test]
fn renaming_keys_changes_nothing() {
    each_history(|history, name| {
        let renamed = rewritten(history, |line| {
            let mut line = line.to_string();
            for verb in [":r ", ":append ", ":w "] {
                line = line.replace(verb, &format!("{verb}:key-"));
            }
            line
        });
        assert_eq!(counts(&renamed, 1), counts(history, 1), "{name}");
    });
}

#[test]
fn permuting_processes_changes_nothing() {
    each_history(|history, name| {
        let renamed = rewritten(history, |line| {
            let (before, after) = line.split_once(":process ").unwrap();
            let (process, rest) = after.split_once(',').unwrap();
            let process: i64 = process.parse().unwrap();
            format!("{before}:process {},{rest}", 7_000 - process)
        });
        assert_eq!(counts(&renamed, 1), counts(history, 1), "{name}");
    });
}

#[test]
fn threads_and_the_format_change_nothing() {
    each_history(|history, name| {
        let same = rewritten(history, str::to_string);
        assert_eq!(counts(&same, 2), counts(history, 1), "{name}");
    });
}

/// Checks that concatenating two histories on disjoint keys gives the sum of their anomaly counts.
#[test]
fn joining_two_histories_adds_up() {
    for engine in Engine::ALL {
        let part = |seed, keys_from: i64| {
            let options =
                GeneratorOptions { seed, operations: 300, ..GeneratorOptions::new(engine) };
            (generate(&options), keys_from)
        };
        let parts = [part(1, 0), part(2, ID_OFFSET)];
        let mut joined = History::new();
        for (history, keys_from) in &parts {
            copy(history, *keys_from, &mut joined);
        }
        let mut sum = BTreeMap::new();
        for (history, _) in &parts {
            for (name, count) in counts(history, 1) {
                *sum.entry(name).or_insert(0) += count;
            }
        }
        let joined: BTreeMap<String, usize> = counts(&joined, 1).into_iter().collect();
        assert_eq!(joined, sum, "{}", engine.name());
    }
}

/// Checks that interleaving two histories on disjoint keys gives the sum of their anomaly counts.
/// Real-time cycles are excluded, because they can span both histories. So are process cycles: real
/// time can join their component to one with a plain cycle of the same class, which hides them.
#[test]
fn splitting_by_keys_adds_up() {
    for engine in Engine::ALL {
        for seed in 0..3 {
            let part = |seed| {
                let operations = 300;
                generate(&GeneratorOptions { seed, operations, ..GeneratorOptions::new(engine) })
            };
            let whole = interleaved([&part(seed), &part(seed + 100)]);
            let parts = [false, true].map(|moved| extract_part(&whole, moved));
            let mut sum = BTreeMap::new();
            for part in &parts {
                for (name, count) in counts(part, 1) {
                    *sum.entry(name).or_insert(0) += count;
                }
            }
            let whole = counts(&whole, 1);
            let is_timed = |name: &str| name.ends_with("-realtime") || name.ends_with("-process");
            let untimed = |counts: &mut dyn Iterator<Item = (String, usize)>| {
                counts.filter(|(name, _)| !is_timed(name)).collect::<BTreeMap<_, _>>()
            };
            let is_clean = whole.is_empty();
            assert!(sum.is_empty() || !is_clean, "{} {seed}", engine.name());
            let whole = untimed(&mut whole.into_iter());
            assert_eq!(whole, untimed(&mut sum.into_iter()), "{} {seed}", engine.name());
        }
    }
}

const ID_OFFSET: i64 = 100_000;

/// Interleaves the events of two histories, offsetting the keys and processes of the second by
/// `ID_OFFSET`.
fn interleaved(parts: [&History; 2]) -> History {
    let events = parts.map(|history| {
        let mut events = Vec::new();
        for_each_event(history, |id, process, begins| events.push((id, process, begins)));
        events
    });
    let mut whole = History::new();
    let mut copied = BTreeMap::new();
    for at in 0..events[0].len().max(events[1].len()) {
        for (part, history) in parts.iter().enumerate() {
            let Some(&(id, process, begins)) = events[part].get(at) else { continue };
            let steps = offset_steps(history, id, ID_OFFSET * part as i64);
            if begins {
                let name = Atom::from(process.as_integer().unwrap() + ID_OFFSET * part as i64);
                let steps: Vec<Step<'_>> = steps.iter().map(without_result).collect();
                let copy = whole.invoke(name, 0, Function::Transaction, &steps);
                copied.insert((part, id), copy);
            } else {
                whole.complete(copied[&(part, id)], 0, history.outcome(id), &steps);
            }
        }
    }
    whole
}

/// Returns one of the two histories that were interleaved to form `whole`: the one whose process
/// IDs were shifted by `ID_OFFSET` if `is_moved` is set, and otherwise the other.
fn extract_part(whole: &History, is_moved: bool) -> History {
    let mut part = History::new();
    let mut copied = BTreeMap::new();
    for_each_event(whole, |id, process, begins| {
        if (process.as_integer().unwrap() >= ID_OFFSET) != is_moved {
            return;
        }
        let steps = offset_steps(whole, id, 0);
        if begins {
            let steps: Vec<Step<'_>> = steps.iter().map(without_result).collect();
            copied.insert(id, part.invoke(process, 0, Function::Transaction, &steps));
        } else {
            part.complete(copied[&id], 0, whole.outcome(id), &steps);
        }
    });
    part
}

/// Calls `call` for each event in order, with the operation, its process and whether the event is
/// an invocation.
fn for_each_event(history: &History, mut call: impl FnMut(OperationId, Atom, bool)) {
    let mut bytes = Vec::new();
    write_history(history, Format::Edn, &mut bytes).unwrap();
    let text = String::from_utf8(bytes).unwrap();
    let mut open = BTreeMap::new();
    let mut next = 0;
    for line in text.lines() {
        let process = line.split_once(":process ").unwrap().1.split(',').next().unwrap();
        let process = Atom::from(process.parse::<i64>().unwrap());
        if line.contains(":type :invoke") {
            open.insert(process, OperationId(next));
            call(OperationId(next), process, true);
            next += 1;
        } else {
            call(open.remove(&process).unwrap(), process, false);
        }
    }
}

/// Returns the step as it appears in an invocation, without its read result.
fn without_result<'a>(step: &Step<'a>) -> Step<'a> {
    match *step {
        Step::ReadList { key, .. } => Step::Read { key, value: None },
        other => other,
    }
}

/// Appends the events of `history` to `to`, adding `keys_from` to every key.
fn copy(history: &History, keys_from: i64, to: &mut History) {
    let mut copied = BTreeMap::new();
    for_each_event(history, |id, process, is_invocation| {
        let steps = offset_steps(history, id, keys_from);
        if is_invocation {
            let steps: Vec<Step<'_>> = steps.iter().map(without_result).collect();
            copied.insert(id, to.invoke(process, 0, Function::Transaction, &steps));
        } else {
            to.complete(copied[&id], 0, history.outcome(id), &steps);
        }
    });
}

fn offset_steps(history: &History, id: OperationId, keys_from: i64) -> Vec<Step<'_>> {
    let shift = |key: Atom| Atom::from(key.as_integer().unwrap() + keys_from);
    history
        .steps(id)
        .into_iter()
        .map(|step| match step {
            Step::Read { key, value } => Step::Read { key: shift(key), value },
            Step::ReadList { key, elements } => Step::ReadList { key: shift(key), elements },
            Step::Append { key, value } => Step::Append { key: shift(key), value },
            other => other,
        })
        .collect()
}
