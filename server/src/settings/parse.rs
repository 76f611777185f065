//! Parsers for individual setting values. The caller prefixes each error with the value's source.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Result, bail, ensure};

/// A network address to listen on or connect to. The host name is not resolved.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostPort {
    /// A host name, an IPv4 address, or an IPv6 address in brackets.
    pub host: String,
    pub port: u16,
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl HostPort {
    /// Parses `HOST:PORT`, `[IPV6]:PORT` or `:PORT`, which is short for `127.0.0.1:PORT`.
    pub fn parse(text: &str) -> Result<HostPort> {
        let Some((host, port)) = text.rsplit_once(':') else {
            bail!("{text:?} has no port; expected HOST:PORT");
        };
        let Ok(port) = port.parse() else {
            bail!("{port:?} is not a port; expected a number up to 65535");
        };
        let bracketed = host.starts_with('[') && host.ends_with(']');
        ensure!(
            bracketed || !host.contains([':', '[', ']', ' ', '/', '@']),
            "{host:?} is not a host; an IPv6 address needs brackets"
        );
        let host = if host.is_empty() { "127.0.0.1" } else { host };
        Ok(HostPort { host: host.to_owned(), port })
    }

    /// Returns whether the host is a wildcard address, which is valid for listening but not for
    /// connecting.
    pub fn is_wildcard(&self) -> bool {
        matches!(self.host.as_str(), "0.0.0.0" | "[::]" | "[::0]")
    }

    /// Returns whether the host is one of the usual names of the loopback interface.
    pub fn is_loopback(&self) -> bool {
        self.host.eq_ignore_ascii_case("localhost") || ["127.0.0.1", "[::1]"].contains(&&*self.host)
    }

    /// Returns whether a local connection to `other` reaches a listener on this address. The
    /// comparison is textual, because a slow DNS server would delay startup.
    pub fn is_reached_at(&self, other: &HostPort) -> bool {
        self.port == other.port
            && (self.host.eq_ignore_ascii_case(&other.host)
                || (other.is_loopback() && (self.is_loopback() || self.is_wildcard())))
    }

    /// Returns this address with `step` added to the port, or unchanged if the port is 0. Fails if
    /// the result exceeds 65535.
    pub fn with_port_offset(&self, step: usize) -> Result<HostPort> {
        if self.port == 0 {
            return Ok(self.clone());
        }
        match u16::try_from(usize::from(self.port) + step) {
            Ok(port) => Ok(HostPort { host: self.host.clone(), port }),
            Err(_) => bail!("port of {self} plus {step} exceeds 65535"),
        }
    }
}

/// Parses a comma-separated list of addresses, ignoring empty items.
pub fn peers(text: &str) -> Result<Vec<HostPort>> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(HostPort::parse).collect()
}

/// Parses comma-separated `PLUGIN.SERVICE=HOST:PORT` pairs.
pub fn plugin_ports(text: &str) -> Result<BTreeMap<String, HostPort>> {
    let mut ports = BTreeMap::new();
    for pair in text.split(',').map(str::trim) {
        let Some((name, address)) = pair.split_once('=').filter(|(name, _)| name.contains('.'))
        else {
            bail!("{pair:?} is not a plugin's port; expected for example billing.main=:7000");
        };
        let known = ports.insert(name.to_owned(), HostPort::parse(address)?);
        ensure!(known.is_none(), "service {name:?} is given twice");
    }
    Ok(ports)
}

/// Parses a size in bytes with an optional suffix K, M, G or T (powers of 1,024).
pub fn size(text: &str) -> Result<u64> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let shift = match unit.trim().to_ascii_uppercase().as_str() {
        "" | "B" => 0,
        "K" | "KB" | "KIB" => 10,
        "M" | "MB" | "MIB" => 20,
        "G" | "GB" | "GIB" => 30,
        "T" | "TB" | "TIB" => 40,
        _ => bail!("{text:?} is not a size; expected for example 512M or 4G"),
    };
    let Ok(number) = number.parse::<u64>() else {
        bail!("{text:?} is not a size; expected for example 512M or 4G");
    };
    match number.checked_mul(1 << shift) {
        Some(bytes) => Ok(bytes),
        None => bail!("{text:?} is too large"),
    }
}

/// Parses a list of CPU cores such as `0-3,6`, or `all` for those that the process can use. The
/// result is sorted and has no duplicates.
pub fn cores(text: &str) -> Result<Vec<usize>> {
    if text.trim().eq_ignore_ascii_case("all") {
        return Ok(basalt_net::usable_cores()?);
    }
    let mut cores = Vec::new();
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (Ok(first), Ok(last)) = (first.trim().parse::<usize>(), last.trim().parse::<usize>())
        else {
            bail!("{text:?} is not a list of cores; expected all, or for example 0-3,6");
        };
        ensure!(first <= last && last < 4096, "{part:?} is not a range of cores");
        cores.extend(first..=last);
    }
    cores.sort_unstable();
    cores.dedup();
    Ok(cores)
}

/// Parses a failure domain given as a JSON object of strings or as comma-separated `key=value`
/// pairs. Keys are converted to uppercase.
pub fn failure_domain(text: &str) -> Result<BTreeMap<String, String>> {
    let text = text.trim();
    let mut domain = BTreeMap::new();
    let mut add = |key: &str, value: &str| {
        let known = domain.insert(key.trim().to_uppercase(), value.trim().to_owned());
        ensure!(!key.trim().is_empty(), "failure domain key must not be empty");
        ensure!(known.is_none(), "failure domain {key:?} is given twice");
        Ok(())
    };
    if text.starts_with('{') {
        let Ok(pairs) = serde_json::from_str::<BTreeMap<String, String>>(text) else {
            bail!(r#"{text} is not a JSON object of strings such as {{"dc": "east"}}"#);
        };
        for (key, value) in &pairs {
            add(key, value)?;
        }
        return Ok(domain);
    }
    for pair in text.split(',').filter(|pair| !pair.trim().is_empty()) {
        let Some((key, value)) = pair.split_once('=') else {
            bail!("{pair:?} is not a failure domain; expected for example dc=east");
        };
        add(key, value)?;
    }
    Ok(domain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plugin_ports_name_a_service_once() {
        assert_eq!(plugin_ports("p.a=:1, p.b=h:2").unwrap()["p.b"].to_string(), "h:2");
        for text in [":1", "p=:1", "p.a=1", "p.a=:1,p.a=:2"] {
            assert!(plugin_ports(text).is_err(), "{text}");
        }
    }

    #[test]
    fn addresses() {
        let parse = |text: &str| HostPort::parse(text).map(|address| address.to_string()).ok();
        assert_eq!(parse(":3301").as_deref(), Some("127.0.0.1:3301"));
        assert_eq!(parse("db1:1").as_deref(), Some("db1:1"));
        assert_eq!(parse("[::1]:1").as_deref(), Some("[::1]:1"));
        for invalid in ["", "db1", "db1:", "db1:x", "db1:65536", "::1:1", "a b:1", "http://a:1"] {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
        assert!(HostPort::parse("a:65535").unwrap().with_port_offset(1).is_err());
        assert_eq!(HostPort::parse("a:7").unwrap().with_port_offset(2).unwrap().port, 9);
    }

    #[test]
    fn loopback_and_wildcard_aliases_match() {
        let same = |listen: &str, peer: &str| {
            HostPort::parse(listen).unwrap().is_reached_at(&HostPort::parse(peer).unwrap())
        };
        for peer in [":1", "localhost:1", "LocalHost:1", "[::1]:1"] {
            assert!(same("127.0.0.1:1", peer) && same("0.0.0.0:1", peer), "{peer}");
        }
        assert!(same("db1:1", "DB1:1") && same("0.0.0.0:1", "0.0.0.0:1"));
        for peer in ["127.0.0.1:2", "127.0.0.2:1", "db1:1"] {
            assert!(!same("127.0.0.1:1", peer), "{peer}");
        }
        assert!(!same("db1:1", "localhost:1"), "db1 may be another address of this machine");
    }

    #[test]
    fn sizes() {
        let cases = [("0", 0), ("17", 17), ("1K", 1024), ("2m", 2 << 20), ("3GiB", 3 << 30)];
        for (text, bytes) in cases {
            assert_eq!(size(text).unwrap(), bytes);
        }
        for invalid in ["", "G", "1X", "-1", "1.5G", "99999999999T"] {
            assert!(size(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn core_lists() {
        assert_eq!(cores("2,0-1,1").unwrap(), [0, 1, 2]);
        for invalid in ["", "a", "3-1", "1-", "0-99999"] {
            assert!(cores(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn failure_domains() {
        let expected = [("DC", "east"), ("RACK", "r1")]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into();
        assert_eq!(failure_domain("dc=east, rack=r1").unwrap(), expected);
        assert_eq!(failure_domain(r#"{"dc": "east", "Rack": "r1"}"#).unwrap(), expected);
        assert_eq!(failure_domain("").unwrap(), BTreeMap::new());
        for invalid in ["dc", "dc=a,DC=b", "=x", "{dc: 1}", r#"{"dc": 1}"#] {
            assert!(failure_domain(invalid).is_err(), "{invalid}");
        }
    }
}
