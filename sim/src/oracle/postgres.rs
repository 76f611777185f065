//! A real PostgreSQL server as the reference, which shares no bug with Basalt.

use std::io::{Read, Write};
use std::net::TcpStream;

use basalt_core::pgwire::client::{self, Client, ClientEvent, Login};
use basalt_sqlgen::program::Reply;
use bytes::{Bytes, BytesMut};

use super::serial::Database;
use crate::workload::wire;

/// A session in the database `basalt_sim`.
pub struct Postgres {
    stream: TcpStream,
    client: Client,
}

impl Postgres {
    /// Connects to `address` as `postgres` without a password, and drops the schema and the role
    /// that an earlier replay has left.
    pub fn connect(address: &str) -> Result<Postgres, String> {
        let stream = TcpStream::connect(address)
            .map_err(|error| format!("could not connect to {address}: {error}"))?;
        let client = Client::new(Login {
            user: "postgres",
            database: "basalt_sim",
            password: None,
            nonce: "",
        });
        let (mut postgres, mut startup) = (Postgres { stream, client }, BytesMut::new());
        postgres.client.startup(&mut startup);
        postgres.exchange(&startup)?;
        postgres.execute("set synchronous_commit = off; drop schema if exists shared cascade; drop role if exists sim_tenant")?;
        // Unlike Basalt, PostgreSQL needs an extension for `=` in a GiST exclusion constraint.
        postgres.execute("create extension if not exists btree_gist schema pg_catalog")?;
        Ok(postgres)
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
            self.client.receive(bytes, &mut BytesMut::new()).map_err(|error| error.to_string())?;
        }
    }
}

impl Database for Postgres {
    fn query(&mut self, text: &str) -> Result<Reply, String> {
        let mut request = BytesMut::new();
        client::query(&mut request, text);
        match self.exchange(&request)? {
            ClientEvent::Reply(reply) => Ok(wire::decode(reply)),
            other => Err(format!("PostgreSQL answered {text} with {other:?}")),
        }
    }
}
