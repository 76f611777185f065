//! Tests of [`basalt_sim::basalt`].

use basalt_core::Msg;
use basalt_core::message::{Body, Envelope, Request, RequestKind};
use basalt_core::runtime::Lane;
use basalt_sim::basalt::Basalt;

#[test]
fn every_body_of_a_message_is_visited_even_if_it_is_relayed() {
    let relayed = |body| {
        let (from, to, mut bytes) = ("n3".into(), "n2".into(), Vec::new());
        Msg::new(1, body).encode(&mut bytes);
        Msg::new(1, Body::Envelope(Envelope { from, to, lane: Lane::Fast, message: bytes.into() }))
    };
    let kind = RequestKind::Ring { entry: "entry".into() };
    let request = Body::Request(Request { id: 1, boot: None, kind });
    let (mut frame, mut bodies) = (relayed(request.clone()), Vec::new());
    frame.items.push(Body::Verify { request: 1 });
    Basalt::for_each_body(&frame, &mut |body| bodies.push(body.clone()));
    assert_eq!(bodies, [request, Body::Verify { request: 1 }]);
}
