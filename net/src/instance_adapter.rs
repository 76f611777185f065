//! Implements the reactor's `Machine` and `Wire` traits for the database instance.

use basalt_core::base::codec::CodecResult;
use basalt_core::message::{Body, Msg};
use basalt_core::pgwire::Startup;
use basalt_core::runtime::{Effects, Event, Now, PeerAddr, TurnWork};
use basalt_core::{Instance, ProcessClients};
use bytes::Bytes;
use uuid::Uuid;

use crate::state_machine::{Machine, Wire};

impl Machine for Instance {
    type Msg = Msg;

    fn step(&mut self, now: Now, event: Event<Msg>, effects: &mut Effects<Msg>) {
        Instance::step(self, now, event, effects);
    }

    fn end_turn(&mut self, now: Now, effects: &mut Effects<Msg>) {
        Instance::end_turn(self, now, effects);
    }

    fn take_work(&mut self) -> TurnWork {
        Instance::take_work(self)
    }

    fn counted_bytes(&self) -> u64 {
        Instance::counted_bytes(self)
    }

    fn measures_turn(&self) -> bool {
        Instance::measures_turn(self)
    }

    fn assign_session(&self, startup: &Startup, clients: &ProcessClients) -> Option<PeerAddr> {
        Instance::assign_session(self, startup, clients)
    }

    fn report_saturation(&self, percent: u8) {
        let Some(home) = self.busiest_home() else { return };
        tracing::warn!(
            database = home.database,
            busy_percent = percent,
            tables = home.tables.join(", "),
            "the home of a database is saturating its core; `basalt advise` recommends how to \
             distribute its tables"
        );
    }

    fn serves_http(&self) -> bool {
        Instance::serves_http(self)
    }

    fn cluster(&self) -> Option<Uuid> {
        Instance::cluster(self)
    }
}

impl Wire for Msg {
    fn encode(&self, out: &mut Vec<u8>) {
        Msg::encode(self, out);
    }

    fn decode(bytes: Bytes) -> CodecResult<Msg> {
        Msg::decode(bytes)
    }

    fn needs_own_link(&self) -> bool {
        matches!(self.body(), Body::Raft(_))
    }
}
