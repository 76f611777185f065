//! Builds a [`History`] from batches of parsed events by pairing invocations with completions.

use super::steps::StepDecoder;
use super::{Atom, Batch, DenseIndex, Event, EventType, History, OperationId, Outcome, ReadError};

#[derive(Default)]
pub(super) struct Assembler {
    decoder: StepDecoder,
    history: History,
    processes: DenseIndex,
    /// For each process, the operation that it has invoked but not completed.
    open: Vec<Option<OperationId>>,
    /// Whether any event of a non-client process was skipped.
    has_skipped_events: bool,
}

impl Assembler {
    /// Adds the events of a batch to the history.
    ///
    /// # Errors
    /// Fails if an event is malformed or inconsistent with earlier events, or if the batch carries
    /// a parse error.
    pub fn add_batch(&mut self, batch: &mut Batch) -> Result<(), ReadError> {
        self.has_skipped_events |= batch.has_skipped_events;
        for text in &batch.names {
            self.history.names.insert(text);
        }
        for event in &batch.events {
            let value = &batch.nodes[event.value.start as usize..event.value.end as usize];
            if let Err(message) = self.accept(event, value) {
                return Err(batch.malformed(event.start as usize, message));
            }
        }
        batch.failure.take().map_or(Ok(()), Err)
    }

    /// Returns the assembled history.
    ///
    /// # Errors
    /// Fails if every event was skipped, because checking the empty result would pass vacuously.
    pub fn finish(self) -> Result<History, ReadError> {
        match self.has_skipped_events && self.history.operation_count() == 0 {
            true => Err(ReadError::NoClient),
            false => Ok(self.history),
        }
    }

    fn accept(&mut self, event: &Event, value: &[Atom]) -> Result<(), String> {
        let Some(process) = event.process else { return Err("the event has no process".into()) };
        let Some(kind) = event.kind else { return Err("the event has no type".into()) };
        let slot = self.processes.index(process) as usize;
        if self.open.len() <= slot {
            self.open.push(None);
        }
        match kind {
            EventType::Invoke => self.begin(event, value, process, slot),
            EventType::End(outcome) => self.end(event, value, process, slot, outcome),
        }
    }

    fn begin(
        &mut self,
        event: &Event,
        value: &[Atom],
        process: Atom,
        slot: usize,
    ) -> Result<(), String> {
        if let Some(open) = self.open[slot] {
            return Err(format!(
                "process {} invokes an operation while its T{} is still open",
                self.history.names.text(process),
                open.0
            ));
        }
        let function = self.decoder.decode(event, value, None, &self.history.names)?;
        let steps = self.decoder.steps(value);
        let id = self.history.begin(process, event.time_ns, function, steps);
        self.open[slot] = Some(id);
        Ok(())
    }

    fn end(
        &mut self,
        event: &Event,
        value: &[Atom],
        process: Atom,
        slot: usize,
        outcome: Outcome,
    ) -> Result<(), String> {
        let Some(id) = self.open[slot].take() else {
            let process = self.history.names.text(process);
            return Err(format!("process {process} completes an operation it did not invoke"));
        };
        if outcome == Outcome::Ok {
            let invoked = self.history.operation(id).function;
            self.decoder.decode(event, value, Some(invoked), &self.history.names)?;
        } else {
            self.decoder.clear();
        }
        self.history.end(id, event.time_ns, outcome, self.decoder.steps(value));
        Ok(())
    }
}
