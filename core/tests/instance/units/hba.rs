//! Tests of the parsing and matching of host-based authentication rules.

use core::net::{IpAddr, Ipv4Addr};

use proptest::prelude::*;

use basalt_core::internals::security::state::hba::*;

/// Returns the line of `text` that matches a plaintext login of `user`, a member of `staff`.
fn line(text: &str, address: Option<&str>, user: &str, database: &str) -> Option<usize> {
    let address = address.map(|address| address.parse().unwrap());
    let origin = Origin::Network { address, is_encrypted: false };
    let client = Client { origin, user, roles: &[user, "staff"], database };
    parse(text).unwrap().find(&client).map(|rule| rule.line)
}

#[test]
fn names_keywords_and_quotes() {
    for (names, user, database, matches) in [
        ("all all", "ann", "shop", true),
        ("\"all\" all", "ann", "shop", false),
        ("\"all\" \"all\"", "all", "all", true),
        ("all Ann", "ann", "shop", false),
        ("a,b, shop bob,ann,eve", "ann", "shop", true),
        ("sameuser all", "ann", "ann", true),
        ("sameuser all", "ann", "staff", false),
        ("samerole all", "ann", "staff", true),
        ("replication all", "ann", "replication", false),
        ("all +staff", "ann", "shop", true),
        ("all +\"staff\"", "ann", "shop", true),
        ("all \"+staff\"", "ann", "shop", false),
        ("\"a, #b\" \"x\"\"y\"", "x\"y", "a, #b", true),
        ("sh\\\r\nop ann", "ann", "shop", true),
    ] {
        let text = format!("# comment\n\nhost {names} all trust# comment");
        assert_eq!(line(&text, Some("::1"), user, database), matches.then_some(3), "{names}");
    }
}

#[test]
fn first_rule_for_the_address_matches() {
    let text = "local all all trust
        hostssl all all all trust
        host all all ::/0 trust
        host all all 10.1.2.3/16 trust
        hostnossl all all 10.0.0.5 255.0.0.255 trust
        host all all 0.0.0.0/0 reject
        host all all all trust";
    for (address, expected) in [
        (Some("::1"), 3),
        (Some("10.1.0.5"), 4),
        (Some("::ffff:10.1.0.5"), 4),
        (Some("10.2.0.5"), 5),
        (Some("10.2.0.6"), 6),
        (None, 6),
    ] {
        assert_eq!(line(text, address, "ann", "shop"), Some(expected), "{address:?}");
    }
}

#[test]
fn mistakes_are_reported_with_their_line_and_without_passwords() {
    let script = r#"
        hots all all all trust => invalid connection type "hots"
        include more.conf => "include" is not supported
        host all => end-of-line before role specification
        host all all 10.0.0.0/8 => end-of-line before authentication method
        host all @admins all trust => other files
        host all "/^a" all trust => regular expressions
        host all "ann all trust => unterminated quoted string
        host all all samenet trust => samenet are not supported
        host all all 10.0.0.1 trust => invalid IP mask "trust"
        host all all 10.0.0.0/33 trust => invalid CIDR mask
        host all all 10.0.0.0/8,::1/128 trust => multiple values
        host all all ::1 255.0.0.0 trust => do not match
        host all all ::ffff:10.0.0.0/104 reject => IPv4-mapped
        local all all peer => "peer" is not supported
        host all all all cert => only supported on hostssl
        host all all all md5 clientcert=verify-ca => only be configured for "hostssl"
        hostssl all all all md5 clientcert=1 => invalid value for clientcert
        hostssl all all all cert clientcert=verify-ca => only accepts "verify-full"
        hostssl all all all cert clientname=DN => only "CN"
        hostssl all all all cert map=staff => "map" is not supported
        host all all all md5 ldapserver=a => only valid for authentication methods ldap
        host all all all ldap ldapprefix=a => "ldapserver" to be set
        host all all all ldap ldapserver=a => "ldapsuffix" to be set
        host all all all ldap ldapserver=a:1 ldapprefix=a => only host names
        host all all all ldap ldapserver=a ldapprefix=a ldaptls=true => must be 0 or 1
        host all all all ldap ldapserver=a ldapprefix=a ldapbasedn=b => cannot use ldapbasedn
        host all all all ldap ldapserver=a ldapbasedn=dc=a,dc=b => needs double quotes
        host all all all ldap ldapserver=a ldapbasedn=b ldapsearchfilter=(uid=a) => $username
        host all all all ldap ldapbindpasswd=my secret => name=value
        host all all all ldap ldapbindpasswd=my,secret=1 => after ldapbindpasswd
        host all all all ldapbindpasswd=secret => invalid authentication method"#;
    let cases = script.lines().filter_map(|case| case.split_once(" => "));
    for (rule, expected) in cases.chain([("host all ann\u{a0} all reject", "U+00A0")]) {
        let message = parse(&format!("local all \\\n all trust\n{rule}")).unwrap_err().to_string();
        assert!(message.starts_with("line 3: ") && message.contains(expected), "{rule}: {message}");
        assert!(!message.contains("secret"), "{message}");
    }
    assert!(matches!(parse("# nothing\n"), Err(ParseError::Empty)));
}

proptest! {
    #[test]
    fn no_line_is_skipped(
        lines in prop::collection::vec(
            "(host|hostssl|local) (all|[a+,\"é]{1,4}) (all|[a+,\"é]{1,4})( all| ::/[0-9]{1,3})? \
             (trust|cert|ldap ldapserver=a ldapprefix=|[^\n\r\\\\]{0,4})",
            1..3,
        ),
    ) {
        match parse(&lines.join("\n")) {
            Ok(rules) => prop_assert!(rules.iter().map(|rule| rule.line).eq(1..=lines.len())),
            Err(ParseError::Line { line, .. }) => prop_assert!(parse(&lines[line - 1]).is_err()),
            Err(other) => prop_assert!(false, "{other}"),
        }
    }

    #[test]
    fn quoted_name_matches_only_itself(name in "[^/\n][^\n]{0,8}", other in "all|\\PC{0,2}") {
        let text = format!("host all \"{}\" all trust", name.replace('"', "\"\""));
        prop_assert_eq!(line(&text, None, &name, "shop"), Some(1));
        prop_assert_eq!(line(&text, None, &other, "shop").is_some(), other == name);
    }

    #[test]
    fn range_contains_the_addresses_with_its_prefix(
        bits in any::<u32>(),
        length in 0..=32u32,
        changed_bit in 0..32u32,
    ) {
        let text = format!("host all all {}/{length} trust", Ipv4Addr::from_bits(bits));
        let client = Ipv4Addr::from_bits(bits ^ (0x8000_0000 >> changed_bit));
        for client in [IpAddr::V4(client), IpAddr::V6(client.to_ipv6_mapped())] {
            let found = line(&text, Some(&client.to_string()), "ann", "shop");
            prop_assert_eq!(found.is_some(), changed_bit >= length);
        }
    }
}
