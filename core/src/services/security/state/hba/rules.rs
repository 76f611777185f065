//! Parsed rules, and the search for the one that applies to a client.

use core::net::IpAddr;

use basalt_plugin_abi::network::LdapDirectory;

/// The rules of a file, in order. The default has none, and therefore admits no client.
#[derive(Debug, Default)]
pub struct Rules(pub(super) Vec<Rule>);

/// One line of a rule file.
#[derive(Debug)]
pub struct Rule {
    /// The number of the line, from 1.
    pub line: usize,
    pub connection: ConnectionType,
    pub(super) databases: Vec<DatabasePattern>,
    pub(super) users: Vec<UserPattern>,
    /// The client addresses, or `None` for all.
    pub(super) network: Option<Network>,
    pub method: Method,
    pub certificate: ClientCertificate,
}

/// The first field of a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionType {
    Local,
    Host,
    HostSsl,
    HostNoSsl,
}

/// The way in which a client proves its identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Method {
    Trust,
    Reject,
    /// `scram-sha-256`, and also `md5`, because all passwords are stored as SCRAM verifiers.
    Scram,
    /// The role's password, sent in the clear.
    Password,
    Certificate,
    Ldap(Box<LdapDirectory>),
}

/// The requirement on a client's certificate, in addition to the method.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientCertificate {
    Optional,
    /// A trusted authority has signed it.
    VerifyCa,
    /// Its common name is also the user name.
    VerifyFull,
}

#[derive(Debug)]
pub(super) enum DatabasePattern {
    All,
    SameUser,
    SameRole,
    /// Physical replication, which no client can request. Logical replication matches by database.
    Replication,
    Name(String),
}

#[derive(Debug)]
pub(super) enum UserPattern {
    All,
    MemberOf(String),
    Name(String),
}

/// A range of addresses. `address` and `mask` are of the same family.
#[derive(Clone, Copy, Debug)]
pub(super) struct Network {
    pub(in crate::services::security) address: IpAddr,
    pub(in crate::services::security) mask: IpAddr,
}

/// The place from which a client connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    AdminSocket,
    /// A TCP connection. The address of a plugin's client is unknown.
    Network {
        address: Option<IpAddr>,
        is_encrypted: bool,
    },
}

/// The facts about a login by which a rule is chosen.
#[derive(Clone, Copy, Debug)]
pub struct Client<'a> {
    pub origin: Origin,
    pub user: &'a str,
    /// The user and all roles of which it is a member, also indirectly. Empty if it does not exist.
    pub roles: &'a [&'a str],
    pub database: &'a str,
}

impl Rules {
    pub fn iter(&self) -> impl Iterator<Item = &Rule> {
        self.0.iter()
    }

    /// Returns the first rule that matches `client`, or `None` if it must be refused.
    pub fn find(&self, client: &Client<'_>) -> Option<&Rule> {
        self.iter().find(|rule| {
            rule.matches_origin(client.origin)
                && rule.databases.iter().any(|pattern| pattern.matches(client))
                && rule.users.iter().any(|pattern| pattern.matches(client))
        })
    }
}

impl Rule {
    fn matches_origin(&self, origin: Origin) -> bool {
        let Origin::Network { address, is_encrypted } = origin else {
            return self.connection == ConnectionType::Local;
        };
        let has_type = match self.connection {
            ConnectionType::Local => false,
            ConnectionType::Host => true,
            ConnectionType::HostSsl => is_encrypted,
            ConnectionType::HostNoSsl => !is_encrypted,
        };
        has_type
            && match (self.network, address) {
                (None, _) => true,
                (Some(network), Some(address)) => network.contains(address),
                // An unknown address may be in any range that is rejected, and outside any other.
                (Some(_), None) => self.method == Method::Reject,
            }
    }
}

impl DatabasePattern {
    fn matches(&self, client: &Client<'_>) -> bool {
        match self {
            DatabasePattern::All => true,
            DatabasePattern::SameUser => client.database == client.user,
            DatabasePattern::SameRole => client.roles.contains(&client.database),
            DatabasePattern::Replication => false,
            DatabasePattern::Name(name) => name == client.database,
        }
    }
}

impl UserPattern {
    fn matches(&self, client: &Client<'_>) -> bool {
        match self {
            UserPattern::All => true,
            UserPattern::MemberOf(role) => client.roles.contains(&role.as_str()),
            UserPattern::Name(name) => name == client.user,
        }
    }
}

impl Network {
    /// Returns whether `client` is in the range. An IPv4 client of an IPv6 socket counts as IPv4.
    fn contains(self, client: IpAddr) -> bool {
        let bits = |address: IpAddr| match address {
            IpAddr::V4(address) => u128::from(address.to_bits()),
            IpAddr::V6(address) => address.to_bits(),
        };
        let client = client.to_canonical();
        client.is_ipv4() == self.address.is_ipv4()
            && (bits(client) ^ bits(self.address)) & bits(self.mask) == 0
    }
}
