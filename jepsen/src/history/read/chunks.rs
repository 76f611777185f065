//! Reads the input in chunks and parses each chunk into a [`Batch`] of events.

use std::io::{ErrorKind, Read};

use super::edn::Edn;
use super::event_parser::{self, Syntax};
use super::json::Json;
use super::{Atom, Batch, EVENT_BYTES_MAX, Event, Format, ParseError, SymbolTable, count_lines};

pub(super) struct Parser<R> {
    source: R,
    format: Format,
    names: SymbolTable,
    /// Number of symbols already passed to the assembler in earlier batches.
    names_sent: usize,
    chunk_bytes: usize,
    /// The start of an incomplete event, carried over to the next batch.
    rest: Vec<u8>,
    /// The line number at which `rest` starts.
    line: u64,
    at_end: bool,
    /// Number of open top-level vectors: 0 or 1.
    depth: u32,
}

impl<R: Read> Parser<R> {
    pub fn new(source: R, format: Format, chunk_bytes: usize) -> Parser<R> {
        Parser {
            source,
            format,
            names: SymbolTable::default(),
            names_sent: 0,
            chunk_bytes,
            rest: Vec::new(),
            line: 1,
            at_end: false,
            depth: 0,
        }
    }

    /// Fills `batch` with the next complete events and returns whether more may follow. An error is
    /// stored in the batch, after the events that precede it, and ends parsing.
    pub fn parse(&mut self, batch: &mut Batch) -> bool {
        batch.clear();
        batch.first_line = self.line;
        batch.text.clear();
        batch.text.append(&mut self.rest);
        let mut chunk_bytes = self.chunk_bytes.max(batch.text.len() * 2);
        let consumed = loop {
            if let Err(error) = self.fill(&mut batch.text, chunk_bytes) {
                batch.failure = Some(error.into());
                return false;
            }
            let consumed = self.parse_events(batch);
            if consumed > 0 || self.at_end || batch.failure.is_some() {
                break consumed;
            }
            if chunk_bytes >= EVENT_BYTES_MAX {
                let message = "operation is larger than 256 MiB".to_string();
                batch.failure = Some(batch.malformed(0, message));
                return false;
            }
            chunk_bytes *= 4;
        };
        self.rest.extend_from_slice(&batch.text[consumed..]);
        self.line += count_lines(&batch.text[..consumed]);
        batch.names.extend(self.names.texts_from(self.names_sent));
        self.names_sent += batch.names.len();
        !self.at_end && batch.failure.is_none()
    }

    /// Reads from the source until `text` holds `bytes` bytes or the input ends.
    fn fill(&mut self, text: &mut Vec<u8>, bytes: usize) -> std::io::Result<()> {
        let mut filled = text.len();
        // Reserve one extra byte for the newline that is appended at the end of the input.
        text.resize(bytes.max(filled + 1) + 1, 0);
        while filled < text.len() - 1 && !self.at_end {
            let last = text.len() - 1;
            match self.source.read(&mut text[filled..last]) {
                Ok(0) => {
                    // The newline terminates a trailing token or comment.
                    text[filled] = b'\n';
                    filled += 1;
                    self.at_end = true;
                }
                Ok(count) => filled += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        text.truncate(filled);
        Ok(())
    }

    /// Parses every complete event in the batch's text and returns the number of bytes consumed.
    fn parse_events(&mut self, batch: &mut Batch) -> usize {
        let mut at = 0;
        loop {
            let first_node = batch.nodes.len();
            let mut event = Event::default();
            let (start, parsed) = match self.format {
                Format::Edn => self.next::<Edn>(batch, at, &mut event),
                Format::JsonLines => self.next::<Json>(batch, at, &mut event),
            };
            match parsed {
                Ok(Some(end)) => {
                    event.start = start as u32;
                    if event.process.is_none_or(is_client) {
                        batch.events.push(event);
                    } else {
                        batch.nodes.truncate(first_node);
                        batch.has_skipped_events = true;
                    }
                    at = end;
                }
                Ok(None) => return start,
                Err(ParseError::Incomplete) if !self.at_end => {
                    batch.nodes.truncate(first_node);
                    return start;
                }
                Err(ParseError::Incomplete) => {
                    let message = "the file ends inside an operation".to_string();
                    batch.failure = Some(batch.malformed(start, message));
                    return start;
                }
                Err(ParseError::Invalid(message)) => {
                    batch.failure = Some(batch.malformed(start, message.into_string()));
                    return start;
                }
            }
        }
    }

    /// Parses the next event at or after offset `from` of the batch's text into `event`. Returns
    /// its start offset together with its end offset or the parse error. The end offset is `None`
    /// if the text contains no further event.
    fn next<S: Syntax>(
        &mut self,
        batch: &mut Batch,
        from: usize,
        event: &mut Event,
    ) -> (usize, Result<Option<usize>, ParseError>) {
        let text = batch.text.as_slice();
        let mut at = from;
        loop {
            at = match S::skip_whitespace(text, at, 0) {
                Ok(at) => at,
                Err(stop) => return (at, Err(stop)),
            };
            match text.get(at) {
                None => return (at, self.end_of_text()),
                Some(byte) if self.depth == 0 && S::LIST_OPEN.contains(byte) => self.depth += 1,
                Some(byte) if self.depth == 1 && S::LIST_CLOSE.contains(byte) => self.depth -= 1,
                Some(b',') if self.depth == 1 => {}
                Some(_) => break,
            }
            at += 1;
        }
        let parsed = event_parser::event::<S>(text, at, event, &mut batch.nodes, &mut self.names);
        (at, parsed.map(Some))
    }

    /// Returns the parse result for reaching the end of the buffered text: `Ok(None)`, meaning no
    /// further event, or `Incomplete` if the input has ended with the top-level vector still open.
    fn end_of_text(&self) -> Result<Option<usize>, ParseError> {
        if self.at_end && self.depth > 0 { Err(ParseError::Incomplete) } else { Ok(None) }
    }
}

/// Returns whether `process` is a client. As in Jepsen, clients are the processes named by
/// integers.
fn is_client(process: Atom) -> bool {
    process.as_integer().is_some()
}
