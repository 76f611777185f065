//! Fuzzes the inputs of logical replication: stream messages, `pgoutput` messages, replication
//! commands and connection strings. Each input is passed to all of their decoders.

use basalt_core::pgwire::connection_string::ConnectionString;
use basalt_core::pgwire::pgoutput::Message;
use basalt_core::pgwire::replication::{Feedback, StreamMessage};
use basalt_core::pgwire::replication_command::Command;
use bytes::Bytes;

use crate::Seeds;

/// Decodes `data` in each way, and checks that accepted values round-trip.
pub fn run(data: &[u8]) {
    let bytes = Bytes::copy_from_slice(data);
    if let Ok(message) = Message::decode(&bytes) {
        let mut encoded = Vec::new();
        message.encode(&mut encoded);
        assert_eq!(Message::decode(&encoded.into()), Ok(message));
    }
    if let Ok(Some(feedback)) = Feedback::decode(data) {
        assert_eq!(Feedback::decode(&feedback.encode()), Ok(Some(feedback)));
    }
    drop(StreamMessage::decode(&bytes));
    let text = String::from_utf8_lossy(data);
    drop(Command::parse(&text));
    if let Ok(options) = ConnectionString::parse(&text) {
        let shown = ConnectionString::parse(&options.without_password());
        let shown = shown.expect("the text without the password is valid");
        assert_eq!((shown.get("password"), shown.servers()), (None, options.servers()));
    }
}

/// Returns one input of each kind.
pub fn seeds() -> Seeds {
    let seeds: [(&str, &[u8]); 10] = [
        ("begin", &[&b"B"[..], &[0; 19], &[1]].concat()),
        ("feedback", &[&b"r"[..], &[0; 33]].concat()),
        ("keepalive", &[&b"k"[..], &[0; 17]].concat()),
        ("relation", b"R\0\0\0\x07s\0t\0d\0\x01\x01id\0\0\0\0\x17\xff\xff\xff\xff"),
        ("update", b"U\0\0\0\x07K\0\x02t\0\0\0\x011nN\0\x02b\0\0\0\x012u"),
        ("truncate", b"T\0\0\0\x01\x02\0\0\0\x07"),
        ("create-slot", b"CREATE_REPLICATION_SLOT \"s\" LOGICAL pgoutput (SNAPSHOT 'use')"),
        ("start", b"START_REPLICATION SLOT s LOGICAL 0/1 (proto_version '1')"),
        ("keywords", b"host=a,b port=1 password='x y'"),
        ("uri", b"postgresql://u:p%40@[::1]:1/d?sslmode=require"),
    ];
    seeds.map(|(name, bytes)| (name.to_owned(), bytes.to_vec())).into()
}
