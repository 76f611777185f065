//! Tests of [`basalt_sim::basalt`].

use basalt_core::Msg;
use basalt_core::message::{Body, Envelope, Request, RequestKind};
use basalt_core::runtime::Lane;
use basalt_sim::basalt::Basalt;

#[test]
fn relayed_request_is_a_call() {
    let relayed = |body| {
        let (from, to, mut bytes) = ("n3".into(), "n2".into(), Vec::new());
        Msg::new(1, body).encode(&mut bytes);
        Msg::new(1, Body::Envelope(Envelope { from, to, lane: Lane::Fast, message: bytes.into() }))
    };
    let kind = RequestKind::Ring { entry: "entry".into() };
    assert!(Basalt::is_call(&relayed(Body::Request(Request { id: 1, boot: None, kind }))));
    assert!(!Basalt::is_call(&relayed(Body::Verify { request: 1 })));
}
