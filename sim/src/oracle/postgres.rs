//! A real PostgreSQL server as the reference, which shares no bug with Basalt.

use std::io::{Read, Write};
use std::net::TcpStream;

use basalt_core::pgwire::client::{self, Client, ClientEvent, Login};
use basalt_sqlgen::program::{Namespace, Reply, Request};
use bytes::{Bytes, BytesMut};

use crate::workload::wire;

/// The settings of each session. Compiling the generated queries would take longer than running
/// them.
const SETTINGS: [(&str, &str); 4] = [
    ("timezone", "UTC"),
    ("jit", "off"),
    ("synchronous_commit", "off"),
    ("statement_timeout", "20s"),
];

/// A session on a server that speaks PostgreSQL's protocol.
pub struct Postgres {
    stream: TcpStream,
    client: Client,
}

impl Postgres {
    /// Opens a session at `url`, which is `[postgresql://][USER[:PASSWORD]@]HOST:PORT[/DATABASE]`.
    /// The defaults are `postgres` and `basalt_sim`.
    pub fn open(url: &str) -> Result<Postgres, String> {
        let url = url.trim_start_matches("postgresql://");
        let (user, rest) = url.rsplit_once('@').unwrap_or(("postgres", url));
        let (user, password) =
            user.split_once(':').map_or((user, None), |(user, password)| (user, Some(password)));
        let (address, database) = rest.split_once('/').unwrap_or((rest, "basalt_sim"));
        let stream = TcpStream::connect(address)
            .and_then(|stream| stream.set_nodelay(true).map(|()| stream))
            .map_err(|error| format!("could not connect to {address}: {error}"))?;
        let nonce = format!("{:?}", stream.local_addr().map(|address| address.port()).ok());
        let client = Client::new(Login { user, database, password, nonce: &nonce });
        let (mut postgres, mut startup) = (Postgres { stream, client }, BytesMut::new());
        let names = [("user", user), ("database", database)];
        client::startup_packet(&mut startup, 0, &[&names[..], &SETTINGS[..]].concat());
        postgres.exchange(&startup)?;
        Ok(postgres)
    }

    /// Runs `request` as a simple query, and returns its reply.
    pub fn run(&mut self, request: &Request) -> Result<Reply, String> {
        match self.exchange(&wire::encode(request, false))? {
            ClientEvent::Reply(reply) => Ok(wire::decode(reply)),
            other => Err(format!("PostgreSQL answered with {other:?}")),
        }
    }

    /// Runs `text` as a simple query, and returns its reply.
    pub fn query(&mut self, text: &str) -> Result<Reply, String> {
        self.run(&Namespace::numbered(0).request(text))
    }

    fn exchange(&mut self, request: &[u8]) -> Result<ClientEvent, String> {
        self.stream.write_all(request).map_err(|error| error.to_string())?;
        let mut buffer = [0; 8192];
        loop {
            match self.client.event() {
                Some(ClientEvent::Closed(error)) => return Err(format!("PostgreSQL: {error}")),
                Some(event) => return Ok(event),
                None => {}
            }
            let length = self.stream.read(&mut buffer).ok().filter(|length| *length > 0);
            let bytes = Bytes::copy_from_slice(
                &buffer[..length.ok_or("the connection to PostgreSQL was lost")?],
            );
            let mut response = BytesMut::new();
            self.client.receive(bytes, &mut response).map_err(|error| error.to_string())?;
            self.stream.write_all(&response).map_err(|error| error.to_string())?;
        }
    }
}
