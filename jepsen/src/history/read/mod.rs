//! A streaming reader for histories in EDN (as written by Jepsen and Elle) or JSON Lines.
//!
//! The input is parsed one chunk at a time into a [`Batch`] of events, so memory holds only the
//! history and a few chunks. Events may appear one per line, span several lines, or be wrapped in
//! one top-level vector. With two threads, one parses while the other assembles:
//!
//! ```text
//! bytes ─▶ parse (edn | json) ─▶ Batch: events, flat values ─▶ assemble (steps) ─▶ History
//!              ▲                                                            │
//!              └─────────────────── empty batches, at most three ───────────┘
//! ```
//!
//! Events of non-client processes such as `:nemesis` are skipped, and a history that has only such
//! events is rejected. Any other invalid event is an error that reports its line number.

mod chunks;
mod edn;
mod event_parser;
mod json;
mod lexer;
mod pair_events;
mod steps;

use std::io::Read;
use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use super::{Atom, DenseIndex, Function, History, OperationId, Outcome, SymbolTable};
use chunks::Parser;
use pair_events::Assembler;

/// The serialization format of a history file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Edn,
    JsonLines,
}

/// An error from reading a history. Line numbers start at 1.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("cannot read the history: {0}")]
    Io(#[from] std::io::Error),
    #[error("line {line}: {message}")]
    Malformed { line: u64, message: String },
    #[error("the history has no client events: a client's process must be an integer")]
    NoClient,
}

/// The reason that an event could not be parsed.
#[derive(Debug, PartialEq)]
enum ParseError {
    /// The buffered input ends in the middle of the event.
    Incomplete,
    Invalid(Box<str>),
}

fn invalid<T>(message: impl Into<String>) -> Result<T, ParseError> {
    Err(ParseError::Invalid(message.into().into_boxed_str()))
}

/// The interpretation of one atom in a flattened value. A value is stored in preorder as scalars
/// and collection headers, so a list of scalars can be borrowed directly as a slice of atoms.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Node {
    Scalar,
    /// A collection header, with the number of following nodes that belong to the collection.
    Head(Collection, usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Collection {
    Vector,
    Map,
    Set,
}

impl Node {
    fn decode(atom: Atom) -> Node {
        let Some(head) = atom.as_head() else { return Node::Scalar };
        let kind = match head & 3 {
            0 => Collection::Vector,
            1 => Collection::Map,
            _ => Collection::Set,
        };
        Node::Head(kind, (head >> 2) as usize)
    }

    fn head(kind: Collection, span: usize) -> Atom {
        Atom::head((span as u64) << 2 | kind as u64)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EventType {
    Invoke,
    End(Outcome),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FunctionName {
    Known(Function),
    Other(Atom),
}

/// The parsed fields of one invocation or completion.
#[derive(Clone, Debug, Default)]
struct Event {
    process: Option<Atom>,
    kind: Option<EventType>,
    function: Option<FunctionName>,
    time_ns: i64,
    /// The range of `Batch::nodes` that holds the event's value.
    value: Range<u32>,
    /// The event's byte offset in `Batch::text`.
    start: u32,
}

/// One chunk of input and the events parsed from it.
#[derive(Default)]
struct Batch {
    text: Vec<u8>,
    /// The 1-based line number at which `text` starts in the file.
    first_line: u64,
    events: Vec<Event>,
    /// The flattened values of all events. See [`Node`].
    nodes: Vec<Atom>,
    /// The texts first interned while parsing this batch, in symbol order.
    names: Vec<Arc<str>>,
    /// Whether any event of a non-client process was skipped.
    has_skipped_events: bool,
    /// The error that stopped the parser after these events, if any.
    failure: Option<ReadError>,
}

impl Batch {
    fn clear(&mut self) {
        self.events.clear();
        self.nodes.clear();
        self.names.clear();
        self.has_skipped_events = false;
        self.failure = None;
    }

    /// Returns a parse error with `message` and the file line number of byte offset `at` in this
    /// batch's text. An offset at the end of the text maps to the last line.
    fn malformed(&self, at: usize, message: String) -> ReadError {
        let last = self.text.len().saturating_sub(1);
        let line = self.first_line + count_lines(&self.text[..at.min(last)]);
        ReadError::Malformed { line, message }
    }
}

fn function_name(text: &[u8], names: &mut SymbolTable) -> FunctionName {
    let known = match text {
        b"txn" => Function::Transaction,
        b"read" | b"r" => Function::Read,
        b"write" | b"w" => Function::Write,
        b"cas" => Function::CompareAndSet,
        b"add" => Function::Add,
        b"transfer" => Function::Transfer,
        _ => return FunctionName::Other(names.intern(&format!(":{}", lossy(text)))),
    };
    FunctionName::Known(known)
}

fn event_type(text: &[u8]) -> Result<EventType, ParseError> {
    Ok(match text {
        b"invoke" => EventType::Invoke,
        b"ok" => EventType::End(Outcome::Ok),
        b"fail" => EventType::End(Outcome::Fail),
        b"info" => EventType::End(Outcome::Info),
        _ => {
            return invalid(format!(
                "invalid type {}; expected invoke, ok, fail or info",
                lossy(text)
            ));
        }
    })
}

fn lossy(text: &[u8]) -> String {
    const LONGEST: usize = 40;
    let shown = String::from_utf8_lossy(&text[..text.len().min(LONGEST)]).into_owned();
    shown.chars().map(|c| if c.is_control() { '\u{fffd}' } else { c }).collect()
}

/// Maximum nesting depth of a value, which keeps the recursive parser from overflowing the stack.
const DEPTH_MAX: u32 = 32;
const TOO_DEEP: &str = "values are nested more than 32 levels deep";

/// Size of an input chunk, chosen so that its parsed nodes fit in one core's cache.
const CHUNK_BYTES: usize = 64 << 10;
const EVENT_BYTES_MAX: usize = 256 << 20;
/// Maximum number of batches in flight between the parser and assembler threads.
const BATCHES_MAX: usize = 3;

/// Reads a complete history from `source` on the calling thread.
///
/// # Errors
/// Fails on an I/O error, on malformed input (with its line number), or if all events belong to
/// non-client processes.
pub fn read_history(source: impl Read, format: Format) -> Result<History, ReadError> {
    let mut parser = Parser::new(source, format, CHUNK_BYTES);
    let mut assembler = Assembler::default();
    let mut batch = Batch::default();
    loop {
        let may_be_more = parser.parse(&mut batch);
        assembler.add_batch(&mut batch)?;
        if !may_be_more {
            return assembler.finish();
        }
    }
}

/// Reads a complete history in `format` from `source`, parsing on a second thread while the calling
/// thread assembles the operations.
///
/// # Errors
/// Fails on an I/O error, on malformed input (with its line number), or if all events belong to
/// non-client processes.
pub fn read_history_on_two_threads(
    source: impl Read + Send,
    format: Format,
) -> Result<History, ReadError> {
    let (full, filled) = sync_channel::<Batch>(BATCHES_MAX);
    let (empty, emptied) = sync_channel::<Batch>(BATCHES_MAX);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let mut parser = Parser::new(source, format, CHUNK_BYTES);
            let mut unused: Vec<Batch> = (0..BATCHES_MAX).map(|_| Batch::default()).collect();
            loop {
                let Some(mut batch) = unused.pop().or_else(|| emptied.recv().ok()) else { return };
                let may_be_more = parser.parse(&mut batch);
                // The send fails if the assembler has stopped on an error.
                if full.send(batch).is_err() || !may_be_more {
                    return;
                }
            }
        });
        let mut assembler = Assembler::default();
        for mut batch in filled {
            assembler.add_batch(&mut batch)?;
            // The send fails harmlessly if the parser has reached the end of the input.
            let _ = empty.send(batch);
        }
        assembler.finish()
    })
}

/// Detects the format from the file extension or, failing that, from `head`, the first bytes of the
/// file. Defaults to EDN.
pub fn guess_format(file_name: &str, head: &[u8]) -> Format {
    let named = |suffix: &str| file_name.to_ascii_lowercase().ends_with(suffix);
    if named(".edn") {
        return Format::Edn;
    }
    if named(".jsonl") || named(".json") || named(".ndjson") {
        return Format::JsonLines;
    }
    let mut rest = head.iter().copied().filter(|b| !b.is_ascii_whitespace());
    match (rest.next(), rest.next()) {
        (Some(b'{'), Some(b'"')) => Format::JsonLines,
        _ => Format::Edn,
    }
}

/// Counts newlines. Partial sums are kept in `u8` so that the loop vectorizes well.
fn count_lines(text: &[u8]) -> u64 {
    let chunks = text.chunks(usize::from(u8::MAX));
    chunks
        .map(|chunks| u64::from(chunks.iter().map(|&byte| u8::from(byte == b'\n')).sum::<u8>()))
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `text` with one thread and with two, and asserts that the results agree.
    fn read(text: &str, format: Format) -> Result<History, String> {
        let one_thread = read_history(text.as_bytes(), format).map_err(|error| error.to_string());
        let two_threads = read_history_on_two_threads(text.as_bytes(), format);
        match (&one_thread, two_threads.map_err(|error| error.to_string())) {
            (Ok(one), Ok(two)) => assert_eq!(describe_history(one), describe_history(&two)),
            (Err(one), Err(two)) => assert_eq!(*one, two),
            (one, two) => panic!("{:?} but {:?}", one.is_ok(), two.is_ok()),
        }
        one_thread
    }

    fn edn(text: &str) -> Result<History, String> {
        read(text, Format::Edn)
    }

    fn json(text: &str) -> Result<History, String> {
        read(text, Format::JsonLines)
    }

    fn describe_history(history: &History) -> Vec<String> {
        history.operations().map(|(id, _)| history.describe(id)).collect()
    }

    const EDN: &str = r#"
{:process 0, :type :invoke, :f :txn, :value [[:append 5 1] [:r 6 nil]], :index 0, :time 12}
{:process :nemesis, :type :info, :f :start, :value {:n #{"a b" 1.5}}, :error [:x "y\"]"]} ; why
#jepsen.history.Op{:index 2, :time 15, :type :ok, :process 0, :f :txn,
  :value [[:append 5 1] [:r 6 [2 3]]]}
{:process 1 :type :invoke :f :txn :value [[:append :k "v"]]} #_{:process 1}
"#;

    const JSON: &str = r#"
{"process":0,"type":"invoke","f":"txn","value":[["append",5,1],["r",6,null]],"index":0,"time":12}
{"process":"nemesis","type":"info","f":"start","value":{"n":["a b",1.5]},"error":["x","y\"]"]}
{"index":2,"time":15,"type":"ok","process":0,"f":"txn","value":[["append",5,1],["r",6,[2,3]]]}
{"process":1,"type":"invoke","f":"txn","value":[["append",":k","v"]]}
"#;

    #[test]
    fn edn_and_json_lines_parse_identically() {
        let expected = [
            "T0 (process 0, events 0–1, ok): append 5 1, read 6 [2 3]",
            "T1 (process 1, events 2–…, info): append :k \"v\"",
        ];
        assert_eq!(describe_history(&edn(EDN).unwrap()), expected);
        assert_eq!(describe_history(&json(JSON).unwrap()), expected);
        let lines: Vec<&str> = JSON.trim().lines().collect();
        assert_eq!(describe_history(&json(&format!("[{}]", lines.join(",\n"))).unwrap()), expected);
        assert_eq!(describe_history(&edn(&format!("[{EDN}]")).unwrap()), expected);
    }

    /// A reader that returns one byte per call, so that events are split at every offset.
    struct ByteAtATime<'a>(&'a [u8]);

    impl Read for ByteAtATime<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
            let count = usize::from(!self.0.is_empty());
            buffer[..count].copy_from_slice(&self.0[..count]);
            self.0 = &self.0[count..];
            Ok(count)
        }
    }

    #[test]
    fn events_may_span_chunks() {
        let expected = describe_history(&edn(EDN).unwrap());
        for capacity in 1..400 {
            let mut parser = Parser::new(ByteAtATime(EDN.as_bytes()), Format::Edn, capacity);
            let mut assembler = Assembler::default();
            let mut batch = Batch::default();
            while parser.parse(&mut batch) {
                assembler.add_batch(&mut batch).unwrap();
            }
            assembler.add_batch(&mut batch).unwrap();
            assert_eq!(
                describe_history(&assembler.finish().unwrap()),
                expected,
                "chunks of {capacity} bytes"
            );
        }
    }

    #[test]
    fn every_function_decodes_to_its_steps() {
        let text = r#"
{:process 0 :type :invoke :f :read :value nil}    {:process 0 :type :ok :f :read :value 3}
{:process 0 :type :invoke :f :read :value [7 nil]} {:process 0 :type :ok :f :read :value [7 4]}
{:process 0 :type :invoke :f :write :value 3}     {:process 0 :type :ok :f :write :value 3}
{:process 0 :type :invoke :f :write :value [7 3]} {:process 0 :type :fail :f :write :value [7 3]}
{:process 0 :type :invoke :f :cas :value [1 2]}   {:process 0 :type :info :f :cas :value [1 2]}
{:process 0 :type :invoke :f :cas :value [7 [1 2]]} {:process 0 :type :ok :f :cas :value [7 [1 2]]}
{:process 0 :type :invoke :f :add :value 9}       {:process 0 :type :ok :f :add :value 9}
{:process 0 :type :invoke :f :read :value nil}    {:process 0 :type :ok :f :read :value #{9}}
{:process 0 :type :invoke :f :read :value nil}    {:process 0 :type :ok :f :read :value {0 10, 1 20}}
{:process 0 :type :invoke :f :transfer :value {:from 0 :to 1 :amount 5}}
{:process 0 :type :ok :f :transfer :value {:from 0 :to 1 :amount 5}}
{:process 0 :type :invoke :f :txn :value [[:w :x 1] [:r :x nil]]}
{:process 0 :type :ok :f :txn :value [[:w :x 1] [:r :x 1]]}
"#;
        let history = edn(text).unwrap();
        let steps: Vec<String> =
            history.operations().map(|(id, _)| history.describe_steps(id)).collect();
        let expected = [
            "read 3",
            "read 7 4",
            "write 3",
            "write 7 3",
            "cas 1 → 2",
            "cas 7 1 → 2",
            "append 9",
            "read [9]",
            "read 0 10, read 1 20",
            "debit 0 5, credit 1 5",
            "write :x 1, read :x 1",
        ];
        assert_eq!(steps, expected);
    }

    #[test]
    fn malformed_input_reports_its_line() {
        let ok = "{:process 0 :type :invoke :f :txn :value [[:append 5 1]]}\n";
        let cases = [
            ("{:process 0 :type :invoke :f :txn :value [[:append 5", "ends inside an operation"),
            ("{:process 0 :type :maybe}", "expected invoke, ok, fail or info"),
            ("{:process 1 :type :ok :f :txn :value []}", "did not invoke"),
            (ok.trim(), "still open"),
            ("{:type :ok}", "no process"),
            ("{:process 1}", "no type"),
            ("hello", "expected an operation"),
            ("{:process 1 :type :invoke :f :txn :value [[:jump 5 1]]}", ":jump"),
            ("{:process 1 :type :invoke :f :dance :value 5}", ":dance"),
            ("{:process 1 :type :invoke :f :txn :value [[:append 5 nil]]}", "nil"),
            ("\u{0}\u{1}\u{ff}", "expected an operation"),
            ("{:process 1 :type :invoke :f :txn :value [[:append [1] 1]]}", "scalar"),
            ("{:process 1 :type :invoke :f :cas :value [1 2 3 4]}", ":cas requires"),
            ("]", "expected an operation"),
            ("[", "ends inside"),
        ];
        for (text, expected) in cases {
            let error = edn(&format!("{ok}\n{text}")).unwrap_err();
            assert!(error.starts_with("line 3: ") && error.contains(expected), "{text}: {error}");
        }
        let ok = "{\"process\":0,\"type\":\"invoke\",\"f\":\"txn\",\"value\":[[\"append\",5,1]]}\n";
        let cases = [
            ("{\"process\":0,", "ends inside an operation"),
            ("{\"process\":1,\"type\":\"x\"}", "invalid type"),
            ("{process:1}", "expected"),
            ("{\"process\":1,\"type\":\"invoke\",\"f\":\"txn\",\"value\":[[\"r\"]]}", "key"),
            ("nonsense", "expected"),
            ("{\"process\":1,\"type\":\"invoke\",\"f\":\"cas\",\"value\":[1,]}", "found \"]\""),
            ("{\"process\":1,\"type\":\"invoke\",\"f\":\"write\",\"value\":1x}", "a value"),
            ("{\"process\":1,\"type\":\"invoke\",\"f\":\"write\",\"value\":-}", "a value"),
        ];
        for (text, expected) in cases {
            let error = json(&format!("{ok}{text}")).unwrap_err();
            assert!(error.starts_with("line 2: ") && error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn deep_nesting_is_rejected_without_stack_overflow() {
        let deep = "[".repeat(1_000_000);
        let text = format!("{{:process 1 :type :invoke :f :txn :value {deep}");
        assert!(edn(&text).unwrap_err().contains("nested"));
        let text = format!("{{\"process\":1,\"value\":{deep}");
        assert!(json(&text).unwrap_err().contains("nested"));
        for discard in ["#_", "#_[", "#_ #x [", "[#_"] {
            let deep = discard.repeat(1_000_000);
            for text in [deep.clone(), format!("{{:process 1 :value {deep}")] {
                assert!(edn(&text).unwrap_err().contains("nested"), "{discard}");
            }
        }
        assert!(edn("#_{:a #_[1] 2} {:process 1 :type :invoke :f :read #_#_ 1 2}").is_ok());
    }

    #[test]
    fn ignored_fields_are_not_interned() {
        let first = SymbolTable::default().intern("first");
        let events = |event: fn(u32) -> String| (0..100).map(event).collect::<String>();
        let text = events(|n| {
            format!("{{:process {n} :type :invoke :f :read :time 1e{n} :error \"e{n}\"}}\n")
        });
        assert_eq!(edn(&text).unwrap().name("first"), first);
        let text = events(|n| {
            let fields = "\"type\":\"invoke\",\"f\":\"read\"";
            format!("{{\"process\":{n},{fields},\"time\":1e{n},\"error\":\"e{n}\"}}\n")
        });
        assert_eq!(json(&text).unwrap().name("first"), first);
    }

    #[test]
    fn history_without_clients_is_rejected() {
        let nemesis = "{:process :nemesis :type :info :f :start}\n";
        let client = "{:process 0 :type :invoke :f :read}\n";
        assert!(edn(nemesis).unwrap_err().contains("no client events"));
        assert!(edn(&format!("{nemesis}{client}")).is_ok());
        assert!(edn("").is_ok());
        let text = "{\"process\":\"w1\",\"type\":\"invoke\",\"f\":\"read\"}";
        assert!(json(text).unwrap_err().contains("process must be an integer"));
    }
}
