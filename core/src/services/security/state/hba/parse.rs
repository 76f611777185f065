//! The grammar of a rule file. Errors have PostgreSQL's wording where it has the same error.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::collections::BTreeMap;

use basalt_plugin_abi::network::{LdapDirectory, LdapEncryption, LdapLookup, Password};

use super::rules::{
    ClientCertificate, ConnectionType, DatabasePattern, Method, Network, Rule, Rules, UserPattern,
};
use super::tokens::{self, Token};

/// The maximum size of a file in bytes. An instance parses it, and searches it for a login, in one
/// turn.
const FILE_BYTES_MAX: usize = 256 << 10;
const SEARCH_OPTIONS: [&str; 5] =
    ["ldapbasedn", "ldapbinddn", "ldapbindpasswd", "ldapsearchattribute", "ldapsearchfilter"];
#[rustfmt::skip]
const OTHER_OPTIONS: [&str; 8] = [
    "ldapserver", "ldapport", "ldapscheme", "ldaptls", "ldapprefix", "ldapsuffix", "clientcert",
    "clientname",
];

/// The first mistake in a rule file. It never quotes a password.
#[derive(Debug, thiserror::Error)]
pub enum ParseError {
    #[error("line {line}: {message}")]
    Line { line: usize, message: String },
    #[error("the file contains no entries")]
    Empty,
    #[error("the file is larger than {} kB", FILE_BYTES_MAX >> 10)]
    TooLarge,
}

type Fields = std::vec::IntoIter<Vec<Token>>;
/// The `name=value` options of a rule.
type Options = BTreeMap<String, String>;

/// Parses the `text` of a rule file, and fails unless all of it is valid and supported.
pub fn parse(text: &str) -> Result<Rules, ParseError> {
    if text.len() > FILE_BYTES_MAX {
        return Err(ParseError::TooLarge);
    }
    let mut rules = Vec::new();
    for (line, text) in tokens::logical_lines(text) {
        let locate = |message| ParseError::Line { line, message };
        let fields = tokens::fields(&text).map_err(locate)?;
        if !fields.is_empty() {
            rules.push(rule(line, fields.into_iter()).map_err(locate)?);
        }
    }
    if rules.is_empty() {
        return Err(ParseError::Empty);
    }
    Ok(Rules(rules))
}

fn rule(line: usize, mut fields: Fields) -> Result<Rule, String> {
    let connection = match single(&mut fields, "connection type")?.text.as_str() {
        "local" => ConnectionType::Local,
        "host" => ConnectionType::Host,
        "hostssl" => ConnectionType::HostSsl,
        "hostnossl" => ConnectionType::HostNoSsl,
        word
        @ ("hostgssenc" | "hostnogssenc" | "include" | "include_if_exists" | "include_dir") => {
            return Err(format!("\"{word}\" is not supported"));
        }
        word => return Err(format!("invalid connection type {}", quote(word))),
    };
    let databases = names(&mut fields, "database specification")?.map(database).collect();
    let users = names(&mut fields, "role specification")?.map(user).collect();
    let network = if connection == ConnectionType::Local { None } else { network(&mut fields)? };
    let name = single(&mut fields, "authentication method")?.text;
    let options = options(fields)?;
    let method = method(&name, &options)?;
    let certificate = certificate(connection, &method, &options)?;
    Ok(Rule { line, connection, databases, users, network, method, certificate })
}

/// Quotes a misplaced `word` for a message. It may be an option, so a value is omitted.
fn quote(word: &str) -> String {
    match word.split_once('=') {
        Some((name, _)) => format!("\"{name}=...\""),
        None => format!("\"{word}\""),
    }
}

fn list(fields: &mut Fields, subject: &str) -> Result<Vec<Token>, String> {
    fields.next().ok_or_else(|| format!("end-of-line before {subject}"))
}

fn single(fields: &mut Fields, subject: &str) -> Result<Token, String> {
    let tokens = <[Token; 1]>::try_from(list(fields, subject)?);
    tokens.map(|[token]| token).map_err(|_| format!("multiple values specified for {subject}"))
}

fn names(fields: &mut Fields, subject: &str) -> Result<std::vec::IntoIter<Token>, String> {
    let tokens = list(fields, subject)?;
    for token in &tokens {
        if token.unquoted().is_some_and(|text| text.starts_with('@')) {
            return Err("lists of names in other files (@) are not supported".to_owned());
        }
        // PostgreSQL 16 and later read even a quoted name in this way.
        if token.text.starts_with('/') {
            return Err("regular expressions are not supported".to_owned());
        }
    }
    Ok(tokens.into_iter())
}

fn database(token: Token) -> DatabasePattern {
    match token.unquoted() {
        Some("all") => DatabasePattern::All,
        Some("sameuser") => DatabasePattern::SameUser,
        Some("samerole" | "samegroup") => DatabasePattern::SameRole,
        Some("replication") => DatabasePattern::Replication,
        _ => DatabasePattern::Name(token.text),
    }
}

fn user(token: Token) -> UserPattern {
    match token.unquoted() {
        Some("all") => UserPattern::All,
        Some(text) if text.starts_with('+') => UserPattern::MemberOf(text[1..].to_owned()),
        _ => UserPattern::Name(token.text),
    }
}

/// Reads `all`, `address/length` or `address mask`.
fn network(fields: &mut Fields) -> Result<Option<Network>, String> {
    let token = single(fields, "IP address specification")?;
    if token.unquoted() == Some("all") {
        return Ok(None);
    }
    let (text, quoted) = (token.text.as_str(), quote(&token.text));
    let (address, length) = text.split_once('/').map_or((text, None), |(a, b)| (a, Some(b)));
    let address: IpAddr = address.parse().map_err(|_| {
        format!("invalid IP address {quoted}: host names, samehost and samenet are not supported")
    })?;
    // Such a rule would never match, which must not go unnoticed if it rejects.
    if address.to_canonical() != address {
        return Err(format!("IPv4-mapped address {quoted} must be written as an IPv4 address"));
    }
    let mask = match length {
        Some(length) => prefix_mask(address, length)
            .ok_or_else(|| format!("invalid CIDR mask in address {quoted}"))?,
        None => {
            let mask = single(fields, "netmask specification")?.text;
            mask.parse().map_err(|_| format!("invalid IP mask {}", quote(&mask)))?
        }
    };
    if mask.is_ipv4() != address.is_ipv4() {
        return Err("IP address and mask do not match".to_owned());
    }
    Ok(Some(Network { address, mask }))
}

/// Returns the mask of `length` bits in the family of `address`, or `None` if there is none.
fn prefix_mask(address: IpAddr, length: &str) -> Option<IpAddr> {
    let length: u32 = length.parse().ok()?;
    Some(match address {
        IpAddr::V4(_) => {
            Ipv4Addr::from_bits(u32::MAX.unbounded_shl(32u32.checked_sub(length)?)).into()
        }
        IpAddr::V6(_) => {
            Ipv6Addr::from_bits(u128::MAX.unbounded_shl(128u32.checked_sub(length)?)).into()
        }
    })
}

fn options(fields: Fields) -> Result<Options, String> {
    let mut options = Options::new();
    let known = || SEARCH_OPTIONS.into_iter().chain(OTHER_OPTIONS);
    for token in fields.flatten() {
        let Some((name, value)) = token.text.split_once('=') else {
            return Err("authentication option not in name=value format".to_owned());
        };
        match name {
            "map" | "ldapurl" => {
                return Err(format!("authentication option \"{name}\" is not supported"));
            }
            _ if known().any(|option| option == name) => {}
            // The name may be the rest of a password that lacks its quotes.
            _ if options.contains_key("ldapbindpasswd") => {
                return Err("unrecognized authentication option after ldapbindpasswd".to_owned());
            }
            _ => {
                return Err(format!(
                    "unrecognized authentication option name: \"{name}\"; a value with commas or \
                     spaces needs double quotes"
                ));
            }
        }
        // A continued line is joined without a space. The swallowed option would have no effect,
        // and a password would be logged as part of a host name, for example.
        if let Some(next) = known().find(|option| value.contains(&format!("{option}="))) {
            return Err(format!("missing space between the options \"{name}\" and \"{next}\""));
        }
        options.insert(name.to_owned(), value.to_owned());
    }
    Ok(options)
}

fn method(name: &str, options: &Options) -> Result<Method, String> {
    let method = match name {
        "trust" => Method::Trust,
        "reject" => Method::Reject,
        "scram-sha-256" | "md5" => Method::Scram,
        "password" => Method::Password,
        "cert" => Method::Certificate,
        "ldap" => return Ok(Method::Ldap(Box::new(directory(options)?))),
        "peer" | "ident" | "gss" | "sspi" | "pam" | "bsd" | "radius" | "oauth" => {
            return Err(format!("authentication method \"{name}\" is not supported"));
        }
        _ => return Err(format!("invalid authentication method {}", quote(name))),
    };
    match options.keys().find(|option| option.starts_with("ldap")) {
        Some(option) => Err(format!(
            "authentication option \"{option}\" is only valid for authentication methods ldap"
        )),
        None => Ok(method),
    }
}

fn certificate(
    connection: ConnectionType,
    method: &Method,
    options: &Options,
) -> Result<ClientCertificate, String> {
    let is_method = *method == Method::Certificate;
    if connection != ConnectionType::HostSsl {
        if is_method {
            return Err("cert authentication is only supported on hostssl connections".to_owned());
        }
        if let Some(option) = options.keys().find(|option| option.starts_with("client")) {
            return Err(format!("{option} can only be configured for \"hostssl\" rows"));
        }
    }
    if options.get("clientname").is_some_and(|part| part != "CN") {
        return Err("only \"CN\" is supported for clientname".to_owned());
    }
    match options.get("clientcert").map(String::as_str) {
        None if !is_method => Ok(ClientCertificate::Optional),
        None | Some("verify-full") => Ok(ClientCertificate::VerifyFull),
        Some("verify-ca") if !is_method => Ok(ClientCertificate::VerifyCa),
        Some("verify-ca") => {
            Err("clientcert only accepts \"verify-full\" when using \"cert\" authentication".into())
        }
        Some(other) => Err(format!("invalid value for clientcert: {}", quote(other))),
    }
}

fn directory(options: &Options) -> Result<LdapDirectory, String> {
    let get = |name: &str| options.get(name).map(String::as_str);
    let encryption = match (get("ldapscheme").unwrap_or("ldap"), get("ldaptls").unwrap_or("0")) {
        ("ldap", "0") => LdapEncryption::None,
        ("ldap", "1") => LdapEncryption::StartTls,
        ("ldaps", "0") => LdapEncryption::Tls,
        ("ldaps", "1") => return Err("cannot use ldaptls=1 together with ldapscheme=ldaps".into()),
        // PostgreSQL takes a value such as `true` for 0, and then sends passwords in the clear.
        ("ldap" | "ldaps", other) => {
            return Err(format!("ldaptls must be 0 or 1, not {}", quote(other)));
        }
        (other, _) => return Err(format!("invalid ldapscheme value: {}", quote(other))),
    };
    let port = match get("ldapport") {
        Some(text) => (text.parse().ok().filter(|port| *port != 0))
            .ok_or_else(|| format!("invalid LDAP port number: {}", quote(text)))?,
        None if encryption == LdapEncryption::Tls => 636,
        None => 389,
    };
    let hosts: Vec<String> =
        get("ldapserver").unwrap_or_default().split_whitespace().map(str::to_owned).collect();
    if hosts.is_empty() {
        return Err(
            "authentication method \"ldap\" requires argument \"ldapserver\" to be set".into()
        );
    }
    if hosts.iter().any(|host| host.contains([':', '/', '=']) && host.parse::<Ipv6Addr>().is_err())
    {
        return Err("ldapserver takes only host names; use ldapport and ldapscheme".to_owned());
    }
    Ok(LdapDirectory { hosts, port, encryption, lookup: lookup(options)? })
}

fn lookup(options: &Options) -> Result<LdapLookup, String> {
    let text = |name: &str| options.get(name).cloned().unwrap_or_default();
    if options.contains_key("ldapprefix") || options.contains_key("ldapsuffix") {
        if let Some(option) = SEARCH_OPTIONS.iter().find(|option| options.contains_key(**option)) {
            return Err(format!("cannot use {option} together with ldapprefix or ldapsuffix"));
        }
        return Ok(LdapLookup::Simple { prefix: text("ldapprefix"), suffix: text("ldapsuffix") });
    }
    if !options.contains_key("ldapbasedn") {
        return Err("authentication method \"ldap\" requires argument \"ldapbasedn\", \
                    \"ldapprefix\", or \"ldapsuffix\" to be set"
            .to_owned());
    }
    let filter = match (options.get("ldapsearchattribute"), options.get("ldapsearchfilter")) {
        (Some(_), Some(_)) => {
            return Err("cannot use ldapsearchattribute together with ldapsearchfilter".to_owned());
        }
        (None, Some(filter)) => filter.clone(),
        (attribute, None) => format!("({}=$username)", attribute.map_or("uid", String::as_str)),
    };
    // The password of the one matching entry would otherwise open every role.
    if !filter.contains("$username") {
        return Err("ldapsearchfilter must contain $username".to_owned());
    }
    let (base_dn, bind_dn) = (text("ldapbasedn"), text("ldapbinddn"));
    let bind_password = Password(text("ldapbindpasswd"));
    Ok(LdapLookup::Search { base_dn, bind_dn, bind_password, filter })
}
