//! Records when each fault was active and each instance led a group, for the timeline of a run.

use super::World;
use crate::check::Period;

/// A period in which a fault was active or an instance led a group.
#[derive(Clone, Debug)]
pub struct Span {
    pub lane: String,
    pub text: String,
    pub period: Period,
}

impl World<'_> {
    /// Ends the spans that no longer hold, and starts the new ones. This is too slow for a sweep.
    pub(super) fn update_spans(&mut self) {
        let faults = self.active_faults.iter().map(|(index, fault, _)| {
            (format!("fault {}", self.plan.faults[*index as usize].kind.name()), fault.describe())
        });
        let leaders = self.hosts.iter().flat_map(|host| {
            let led = host.views.iter().filter(|view| view.is_leader);
            led.map(|view| {
                (
                    format!("group {} led by {}", view.group, host.config.name),
                    format!("term {}", view.term),
                )
            })
        });
        let mut current: Vec<(String, String)> = faults.chain(leaders).collect();
        for span in self.spans.iter_mut().filter(|span| span.period.until_ns == u64::MAX) {
            match current.iter().position(|(lane, text)| (lane, text) == (&span.lane, &span.text)) {
                Some(at) => drop(current.swap_remove(at)),
                None => span.period.until_ns = self.now_ns,
            }
        }
        let period = Period { from_ns: self.now_ns, until_ns: u64::MAX };
        self.spans.extend(current.into_iter().map(|(lane, text)| Span { lane, text, period }));
    }
}
