//! A protocol on the service's own TCP port. The request `ID STEP` adds to an item, and the
//! response is `ok VALUE` or `error SQLSTATE`. Each is one line.

use std::io::{self, Write};
use std::time::Duration;

use basalt_plugin::background::CancellationToken;
use basalt_plugin::prelude::*;
use basalt_plugin::transport::listener::PicoListener;
use basalt_plugin::transport::stream::PicoStream;

use crate::{Item, add};

/// The interval at which an idle connection checks whether its service is stopping.
const IDLE_INTERVAL: Duration = Duration::from_millis(50);

/// Starts the job that accepts connections, if the instance has a port for the service.
pub fn serve(context: &PicoContext, items: Table<i64, Item>) -> Result<(), Error> {
    let Some(listener) = PicoListener::bind(context)? else { return Ok(()) };
    let own = context.clone();
    context.register_job(move |_| {
        while let Ok((stream, _)) = listener.accept() {
            let _ = own.register_job(move |token| drop(converse(stream, items, &token)));
        }
    })
}

fn converse(
    mut stream: PicoStream,
    items: Table<i64, Item>,
    token: &CancellationToken,
) -> io::Result<()> {
    let (mut line, mut byte) = (String::new(), [0]);
    while !line.is_empty() || !token.is_cancelled() {
        match stream.read_with_timeout(&mut byte, Some(IDLE_INTERVAL)) {
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {}
            Err(error) => return Err(error),
            Ok(0) => break,
            Ok(_) if byte != *b"\n" => line.push(byte[0].into()),
            Ok(_) => stream.write_all(respond(items, &std::mem::take(&mut line)).as_bytes())?,
        }
    }
    Ok(())
}

fn respond(items: Table<i64, Item>, request: &str) -> String {
    let numbers: Vec<i64> = request.split(' ').filter_map(|word| word.parse().ok()).collect();
    let [id, step] = numbers[..] else { return "error 22023\n".to_owned() };
    match sql::transaction(|t| add(items, t, id, step)) {
        Ok(value) => format!("ok {value}\n"),
        Err(error) => format!("error {}\n", error.sqlstate()),
    }
}
