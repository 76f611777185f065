//! Requests to other instances, on top of the [transport](crate::context::transport).
//!
//! The [`client`] sends a [request](crate::foundations::message::request) to an instance or to a
//! group's leader, where the [dispatcher](crate::entry::dispatch) passes it to its handler. A
//! caller gets a response, learns that the request was not executed, or learns that its outcome is
//! unknown. Rows that do not fit in a response are pulled in
//! [streams](crate::foundations::message::stream).

pub mod broadcast;
pub mod client;
pub mod propose;
pub mod row_codec;
pub mod stream_reader;
pub mod stream_sender;
