//! The list of a process's instances, which the ends of a [shared link](crate::shared_links)
//! exchange, and the header with which a message on that link names two of them.

use basalt_core::base::codec::{CodecResult, Reader, Writer};
use basalt_core::runtime::PeerAddr;
use bytes::Bytes;

use crate::frame::{self, FrameError, FrameKind};

/// The position of an instance in its process, from 0.
pub type Position = u16;

/// The number of instances with consecutive positions that share their links.
const GROUP_INSTANCES: Position = 8;
/// The maximum number of instances in a roster.
const INSTANCES_MAX: usize = 4096;

/// The instances of a process, as one of them knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// The advertised address at each position, or `None` if that instance has exited.
    pub addresses: Vec<Option<PeerAddr>>,
    /// The position of the instance whose roster this is.
    pub own: Position,
    /// Whether that instance is shutting down, so that others should not rely on its links.
    pub is_closing: bool,
}

impl Roster {
    /// Returns the address of the instance at `position`, or `None` if none is running there.
    pub fn address(&self, position: Position) -> Option<&PeerAddr> {
        self.addresses.get(usize::from(position))?.as_ref()
    }

    /// Returns the position and address of each running instance.
    pub fn running(&self) -> impl Iterator<Item = (Position, &PeerAddr)> {
        let all = (0..).zip(&self.addresses);
        all.filter_map(|(position, address)| Some((position, address.as_ref()?)))
    }

    /// Returns the running instances that share their links with this one, including itself.
    pub fn group(&self) -> impl Iterator<Item = Position> {
        let positions = self.running().map(|(position, _)| position);
        positions.filter(|position| position / GROUP_INSTANCES == self.own / GROUP_INSTANCES)
    }

    /// Returns whether this instance may share its link to the instance with the roster `remote`.
    /// Each group sends to another remote group, so that no core receives for a whole process.
    pub fn may_share_link_to(&self, remote: &Roster) -> bool {
        let remote_groups = (remote.addresses.len() as Position).div_ceil(GROUP_INSTANCES);
        let is_counterpart =
            self.own / GROUP_INSTANCES % remote_groups == remote.own / GROUP_INSTANCES;
        is_counterpart && !self.is_closing && !remote.is_closing
    }

    /// Returns the frame that carries this roster.
    pub fn to_frame(&self) -> Bytes {
        let mut w = Writer::new();
        w.list(&self.addresses, |w, address| {
            w.option(address.as_ref(), |w, address| w.str(&address.0));
        });
        w.u16(self.own);
        w.bool(self.is_closing);
        let mut out = Vec::new();
        frame::append(&mut out, FrameKind::Roster, |out| out.extend_from_slice(w.as_slice()))
            .expect("a roster fits in a frame");
        out.into()
    }

    /// Decodes the untrusted `payload` of a roster frame. Later versions may append fields.
    pub fn decode(payload: Bytes) -> CodecResult<Roster> {
        let mut r = Reader::new(payload, "roster");
        let addresses = r.list(|r| r.option(|r| Ok(PeerAddr::new(r.string()?))))?;
        let roster = Roster { addresses, own: r.u16()?, is_closing: r.bool()? };
        if roster.addresses.len() > INSTANCES_MAX || roster.address(roster.own).is_none() {
            return r.invalid("the roster is too long or lacks its sender");
        }
        Ok(roster)
    }
}

/// The sender and the recipient of a message on a shared link, each in the roster of its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addressing {
    pub from: Position,
    pub to: Position,
}

impl Addressing {
    /// Returns the frame for the message that `encode` appends. Fails if it is too large.
    pub fn to_frame(self, encode: impl FnOnce(&mut Vec<u8>)) -> Result<Vec<u8>, FrameError> {
        let mut out = Vec::with_capacity(256);
        frame::append(&mut out, FrameKind::Addressed, |out| {
            out.extend_from_slice(&self.from.to_le_bytes());
            out.extend_from_slice(&self.to.to_le_bytes());
            encode(out);
        })?;
        Ok(out)
    }

    /// Splits the untrusted `payload` of such a frame into its header and the encoded message.
    pub fn split(payload: Bytes) -> CodecResult<(Addressing, Bytes)> {
        let mut r = Reader::new(payload, "addressed message");
        Ok((Addressing { from: r.u16()?, to: r.u16()? }, r.rest()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::frame::FrameDecoder;

    fn roster(instances: Position, own: Position) -> Roster {
        let addresses = (0..instances).map(|port| Some(PeerAddr::new(format!("a:{port}"))));
        Roster { addresses: addresses.collect(), own, is_closing: false }
    }

    fn payload(frame: &[u8]) -> Bytes {
        let mut decoder = FrameDecoder::new();
        decoder.push(frame);
        decoder.next_frame().unwrap().unwrap().1
    }

    #[test]
    fn each_group_of_eight_has_one_remote_group() {
        assert_eq!(Vec::from_iter(roster(20, 17).group()), [16, 17, 18, 19]);
        for (own, remote_instances, expected) in [(9, 64, 8..16), (63, 12, 8..12), (40, 1, 0..1)] {
            let shared = (0..remote_instances)
                .filter(|to| roster(64, own).may_share_link_to(&roster(remote_instances, *to)));
            assert_eq!(Vec::from_iter(shared), Vec::from_iter(expected));
        }
    }

    #[test]
    fn frames_round_trip() {
        let mut sent = Roster { is_closing: true, ..roster(3, 2) };
        sent.addresses[0] = None;
        assert_eq!(Roster::decode(payload(&sent.to_frame())), Ok(sent.clone()));
        assert!(Roster::decode(payload(&Roster { own: 0, ..sent }.to_frame())).is_err());
        let addressing = Addressing { from: 1, to: 300 };
        let frame = addressing.to_frame(|out| out.push(b'x')).unwrap();
        assert_eq!(Addressing::split(payload(&frame)), Ok((addressing, Bytes::from("x"))));
    }

    proptest! {
        #[test]
        fn arbitrary_input_never_panics(bytes in prop::collection::vec(0u8..3, 0..20)) {
            let _ = Addressing::split(bytes.clone().into());
            if let Ok(remote) = Roster::decode(bytes.into()) {
                roster(64, 9).may_share_link_to(&remote);
            }
        }
    }
}
