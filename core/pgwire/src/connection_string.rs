//! libpq's connection strings, as `host=db user=app` or as `postgresql://app@db/shop`.
//!
//! A connection string may contain a password, so no error quotes a value.
//!
//! Source: PostgreSQL 15 manual, section 34.1.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState};

const DEFAULT_PORT: u16 = 5432;
const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

#[rustfmt::skip]
const KEYWORDS: &[&str] = &[
    "application_name", "channel_binding", "connect_timeout", "dbname", "gssencmode", "host",
    "hostaddr", "keepalives", "keepalives_count", "keepalives_idle", "keepalives_interval",
    "options", "password", "port", "sslcert", "sslkey", "sslmode", "sslrootcert",
    "target_session_attrs", "tcp_user_timeout", "user",
];

/// The options that are restricted to some of libpq's values.
const CHOICES: &[(&str, &[&str])] = &[
    ("channel_binding", &["disable", "prefer"]),
    ("gssencmode", &["disable", "prefer"]),
    ("sslmode", &["disable", "allow", "prefer", "require", "verify-ca", "verify-full"]),
    ("target_session_attrs", &["any"]),
];

/// The options of a connection string, by keyword.
#[derive(Clone, PartialEq, Eq)]
pub struct ConnectionString(BTreeMap<String, String>);

/// One of the servers that a connection string names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// The name that the server's certificate must have.
    pub name: String,
    /// The name or address to connect to, and the port, as `host:port`.
    pub address: String,
}

impl std::fmt::Debug for ConnectionString {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.without_password())
    }
}

impl ConnectionString {
    /// Parses either form.
    ///
    /// # Errors
    /// `42601` for invalid syntax or an unsupported option or value.
    pub fn parse(text: &str) -> SqlResult<ConnectionString> {
        ConnectionString::parse_with(text, KEYWORDS)
    }

    /// Like [`ConnectionString::parse`], for a client that supports only the options `keywords`.
    pub fn parse_with(text: &str, keywords: &[&str]) -> SqlResult<ConnectionString> {
        let uri =
            ["postgresql://", "postgres://"].iter().find_map(|scheme| text.strip_prefix(scheme));
        let mut options = uri.map_or_else(|| keyword_options(text), uri_options)?;
        options.retain(|_, value| !value.is_empty());
        // An unknown keyword may be part of a password that lacks its quotes.
        if options.keys().any(|keyword| !keywords.contains(&keyword.as_str())) {
            let hint = format!("The supported options are {}.", keywords.join(", "));
            return Err(invalid("invalid connection option").with_hint(hint));
        }
        for (keyword, choices) in CHOICES {
            if options.get(*keyword).is_some_and(|value| !choices.contains(&value.as_str())) {
                let hint = format!("The supported values are {}.", choices.join(", "));
                return Err(invalid(&format!("invalid {keyword} value")).with_hint(hint));
            }
        }
        if options.values().any(|value| value.contains('\0')) {
            return Err(invalid("a value contains a zero byte"));
        }
        Ok(ConnectionString(options))
    }

    /// Returns the value of the option `keyword`, or `None` if it is absent or empty.
    pub fn get(&self, keyword: &str) -> Option<&str> {
        self.0.get(keyword).map(String::as_str)
    }

    /// Returns the servers in the order in which they are to be tried. There is at least one.
    ///
    /// # Errors
    /// `42601` for invalid ports, and `0A000` for a Unix-domain socket.
    pub fn servers(&self) -> SqlResult<Vec<Server>> {
        let list = |keyword| self.get(keyword).map_or(Vec::new(), |all| all.split(',').collect());
        let (names, addresses, ports) = (list("host"), list("hostaddr"), list("port"));
        let count = names.len().max(addresses.len()).max(1);
        if ports.len() > 1 && ports.len() != count {
            return Err(invalid("the numbers of ports and hosts differ"));
        }
        let server = |at: usize| {
            let name = names.get(at).or(addresses.get(at)).map_or("", |name| name.trim());
            let host = addresses.get(at).map_or(name, |address| address.trim());
            if host.is_empty() || host.starts_with(['/', '@']) {
                return Err(SqlError::unsupported("a connection through a Unix-domain socket")
                    .with_hint("Specify the publisher's name or address with \"host\"."));
            }
            let port = match ports.get(at).or(ports.first()).map_or("", |port| port.trim()) {
                "" => DEFAULT_PORT,
                port => port.parse().map_err(|_| invalid("invalid port number"))?,
            };
            let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
            Ok(Server { name: name.to_owned(), address: format!("{host}:{port}") })
        };
        (0..count).map(server).collect()
    }

    /// Returns these options with one server, whose `address` has the form of [`Server::address`].
    #[must_use]
    pub fn with_server(mut self, address: &str) -> ConnectionString {
        let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
        self.0.remove("hostaddr");
        self.0.insert("host".to_owned(), host.trim_matches(['[', ']']).to_owned());
        self.0.insert("port".to_owned(), port.to_owned());
        self
    }

    /// Returns the value of the integer option `keyword`, or `None` if it is absent. As in libpq, a
    /// negative value counts as zero.
    ///
    /// # Errors
    /// `42601` if the value is not an integer.
    pub fn integer(&self, keyword: &str) -> SqlResult<Option<u32>> {
        let parsed = self.get(keyword).map(|text| text.trim_ascii().parse::<i32>()).transpose();
        let value = parsed.map_err(|_| invalid(&format!("invalid integer value of {keyword}")))?;
        Ok(value.map(|value| value.max(0).cast_unsigned()))
    }

    /// Returns the time allowed for connecting to each address, and again for logging in.
    ///
    /// # Errors
    /// As [`ConnectionString::integer`].
    pub fn connect_timeout(&self) -> SqlResult<Duration> {
        let seconds = self.integer("connect_timeout")?.filter(|seconds| *seconds > 0);
        Ok(seconds.map_or(DEFAULT_CONNECT_TIMEOUT, |seconds| Duration::from_secs(seconds.into())))
    }

    /// Returns the options other than the password, in the keyword form.
    pub fn without_password(&self) -> String {
        let shown = self.0.iter().filter(|(keyword, _)| *keyword != "password");
        let option = |(keyword, value): (&String, &String)| {
            let escaped = value.replace('\\', "\\\\").replace('\'', "\\'");
            match escaped == *value && !value.contains(char::is_whitespace) {
                true => format!("{keyword}={value}"),
                false => format!("{keyword}='{escaped}'"),
            }
        };
        shown.map(option).collect::<Vec<_>>().join(" ")
    }
}

fn invalid(reason: &str) -> SqlError {
    SqlError::new(SqlState::SyntaxError, format!("invalid connection string syntax: {reason}"))
}

fn keyword_options(mut rest: &str) -> SqlResult<BTreeMap<String, String>> {
    let mut options = BTreeMap::new();
    while !rest.trim_ascii().is_empty() {
        let (keyword, after) = rest.split_once('=').ok_or_else(|| invalid("missing \"=\""))?;
        let after = after.trim_ascii_start();
        let unquoted = after.strip_prefix('\'');
        let (mut characters, mut value) = (unquoted.unwrap_or(after).chars(), String::new());
        loop {
            match (characters.next(), unquoted.is_some()) {
                (None, true) => return Err(invalid("unterminated quoted string")),
                (None, false) | (Some('\''), true) => break,
                (Some(c), false) if c.is_ascii_whitespace() => break,
                (Some('\\'), _) => value.extend(characters.next()),
                (Some(c), _) => value.push(c),
            }
        }
        options.insert(keyword.trim_ascii().to_owned(), value);
        rest = characters.as_str();
    }
    Ok(options)
}

/// Parses `[user[:password]@][host[:port][,…]][/dbname][?keyword=value[&…]]`.
fn uri_options(uri: &str) -> SqlResult<BTreeMap<String, String>> {
    let (login, rest) = match uri.split_once('@') {
        Some((login, rest)) if !login.contains('/') => (login, rest),
        _ => ("", uri),
    };
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (servers, database) = rest.split_once('/').unwrap_or((rest, ""));
    // The rest of the password would become a host name, which appears in the log.
    if servers.contains('@') {
        return Err(invalid("unexpected \"@\" in the host name")
            .with_hint("Write \"@\" in a user name or password as \"%40\"."));
    }
    let (mut hosts, mut ports) = (Vec::new(), Vec::new());
    for server in servers.split(',') {
        let parts = server.rsplit_once(':').filter(|_| !server.ends_with(']'));
        let (host, port) = parts.unwrap_or((server, ""));
        hosts.push(host.trim_matches(['[', ']']));
        ports.push(port);
    }
    let (hosts, ports) = (hosts.join(","), ports.join(","));
    let mut pairs = vec![("user", user), ("password", password), ("dbname", database)];
    pairs.extend([("host", &*hosts), ("port", &*ports)]);
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        pairs.push(pair.split_once('=').ok_or_else(|| invalid("missing \"=\""))?);
    }
    pairs.into_iter().map(|(keyword, value)| Ok((unescape(keyword)?, unescape(value)?))).collect()
}

/// Decodes the percent-encoded bytes in `text`.
fn unescape(text: &str) -> SqlResult<String> {
    let malformed = || invalid("invalid percent-encoded token");
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).ok_or_else(malformed)?;
        bytes.push(u8::from_str_radix(digits, 16).map_err(|_| malformed())?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).map_err(|_| malformed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_give_the_same_options_and_hide_the_password() {
        let keywords = r"host = a,::1 port=1, user='b c' password='it\'s @' dbname=d";
        let keywords = ConnectionString::parse(keywords).unwrap();
        let uri =
            ConnectionString::parse("postgres://b%20c:it's%20%40@a:1,[::1]?dbname=d").unwrap();
        assert_eq!(keywords, uri);
        assert_eq!(uri.get("password"), Some("it's @"));
        assert_eq!(format!("{uri:?}"), "dbname=d host=a,::1 port=1, user='b c'");
        let addresses: Vec<_> = uri.servers().unwrap().into_iter().map(|of| of.address).collect();
        assert_eq!(addresses, ["a:1", "[::1]:5432"]);
        let other = Server { name: "::2".into(), address: "[::2]:7".into() };
        assert_eq!(uri.with_server(&other.address).servers().unwrap(), [other]);
    }

    #[test]
    fn errors_quote_nothing() {
        for text in [
            "secret",
            "password=a secret=b",
            "password='secret",
            "sslmode=secret",
            "postgres://user:a@secret@host",
        ] {
            let error = ConnectionString::parse(text).unwrap_err();
            assert!(!format!("{error:?}").contains("secret"), "{error:?}");
        }
    }
}
