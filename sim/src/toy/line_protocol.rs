//! The toy systems' client protocol, with one line per request and one line per response.
//!
//! ```text
//!   hello → ready        w KEY VALUE → ok | refused        r KEY → value KEY VALUE | refused
//! ```

use crate::workload::{
    ClientProtocol, Op, REGISTERS, Request, Response, ServerEvent, SessionOptions, SetupOption,
};

/// The client side of the line protocol.
#[derive(Default)]
pub struct LineWire {
    buffer: Vec<u8>,
}

impl ClientProtocol for LineWire {
    fn new(_: &str, _: SessionOptions) -> LineWire {
        LineWire::default()
    }

    fn setup_steps(_: &[SetupOption]) -> Vec<usize> {
        Vec::new()
    }

    fn final_reads(_: &[SetupOption]) -> Vec<Op> {
        (0..REGISTERS).map(|key| Op::Read { key }).collect()
    }

    fn start_handshake(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"hello\n");
    }

    fn send_request(&mut self, _: u16, request: Request, out: &mut Vec<u8>) {
        let line = match request {
            Request::Op(Op::Write { key, value }) => format!("w {key} {value}\n"),
            Request::Op(Op::Read { key }) => format!("r {key}\n"),
            other => panic!("the toy protocol does not support {other:?}"),
        };
        out.extend_from_slice(line.as_bytes());
    }

    fn feed(&mut self, bytes: &[u8], _: &mut Vec<u8>) -> Result<Vec<ServerEvent>, String> {
        self.buffer.extend_from_slice(bytes);
        let mut events = Vec::new();
        while let Some(line) = take_line(&mut self.buffer) {
            events.push(parse_response(&line)?);
        }
        Ok(events)
    }
}

/// Removes the first complete line from `buffer` and returns it without the newline.
pub fn take_line(buffer: &mut Vec<u8>) -> Option<String> {
    let end = buffer.iter().position(|b| *b == b'\n')?;
    let line: Vec<u8> = buffer.drain(..=end).collect();
    Some(String::from_utf8_lossy(&line[..end]).into_owned())
}

fn parse_response(line: &str) -> Result<ServerEvent, String> {
    let words: Vec<&str> = line.split(' ').collect();
    match words.as_slice() {
        ["ready"] => Ok(ServerEvent::Ready { warned: false }),
        ["ok"] => Ok(ServerEvent::Response(Response::Done { rows: 1 })),
        ["refused"] => Ok(ServerEvent::Response(Response::Failed {
            code: "busy".to_owned(),
            message: String::new(),
            retry: true,
        })),
        ["unknown"] => Ok(ServerEvent::Response(Response::Unknown {
            code: "late".to_owned(),
            message: String::new(),
        })),
        ["value", key, value] => match (key.parse(), value.parse()) {
            (Ok(key), Ok(value)) => {
                Ok(ServerEvent::Response(Response::Rows(vec![(key, Some(value))])))
            }
            _ => Err(format!("invalid value: {line}")),
        },
        _ => Err(format!("invalid response: {line}")),
    }
}
