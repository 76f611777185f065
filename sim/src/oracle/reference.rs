//! A reference database: one instance without faults.

use basalt_core::config::InitialLocale;
use basalt_sqlgen::program::{Namespace, Reply, Request};

use crate::light_cluster::Cluster;
use crate::workload::wire;

/// An instance that answers requests synchronously.
///
/// The methods return an error if the instance stops, closes a connection or does not reply.
pub struct Reference {
    cluster: Cluster,
    namespace: Namespace,
    /// The transaction status of the last reply.
    status: u8,
}

impl Reference {
    /// Starts an empty database that is set up for the program in `namespace`, with one session.
    /// `has_homes` tells whether its tables are placed in the home of the database by default.
    pub fn start(
        namespace: &Namespace,
        has_homes: bool,
        locale: &InitialLocale,
    ) -> Result<Reference, String> {
        let mut cluster = Cluster::new(0, 1, 1);
        cluster.world.locale = locale.clone();
        cluster.grow_to(1);
        cluster.wait_for(|cluster| Ok(cluster.is_ready(0).then_some(())))?;
        let mut reference = Reference { cluster, namespace: namespace.clone(), status: b'I' };
        reference.open_session()?;
        if has_homes {
            reference.execute("alter system set default_placement = home")?;
        }
        for request in namespace.database_setup() {
            reference.require(&request)?;
        }
        Ok(reference)
    }

    /// Opens another session, which serves the requests until it is closed.
    pub fn open_session(&mut self) -> Result<(), String> {
        self.cluster.add_connection(0)?;
        let setup = self.namespace.session_setup();
        self.require(&setup).map(drop)
    }

    /// Closes the session that was opened last.
    pub fn close_session(&mut self) {
        self.cluster.disconnect();
    }

    /// Runs `request` as a simple query, and returns its reply.
    pub fn run(&mut self, request: &Request) -> Result<Reply, String> {
        self.cluster.send_bytes(wire::encode(request, false));
        let reply = self.cluster.wait_for(Cluster::take_reply);
        let reply = reply.map_err(|error| format!("on the reference, {error}: {request}"))?;
        self.status = reply.status;
        Ok(wire::decode(reply))
    }

    /// Rolls back the open transaction block, if there is one.
    pub fn roll_back(&mut self) -> Result<(), String> {
        if self.status == b'I' { Ok(()) } else { self.execute("rollback").map(drop) }
    }

    /// Runs `text` in the namespace, and also fails if the reply is an error.
    pub fn execute(&mut self, text: &str) -> Result<Reply, String> {
        self.require(&self.namespace.request(text))
    }

    fn require(&mut self, request: &Request) -> Result<Reply, String> {
        let reply = self.run(request)?;
        match reply.error {
            None => Ok(reply),
            Some(_) => Err(format!("the reference instance answered {request} with {reply}")),
        }
    }
}
