//! The settings of `basalt run` and their sources: flags, `-c` overrides, the environment, the
//! configuration file and defaults, in order of precedence.
//!
//! [`SETTINGS`] defines every setting. Values stay as text, tagged with their source, until all
//! sources are merged. Only the winning value is parsed, and a parse error names its source.

mod file;
mod parse;
#[cfg(test)]
mod reference;
mod resolve;
mod tiers;

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use basalt_core::config::InitialLocale;
use basalt_core::types::collation::language_locale;

pub use parse::{HostPort, peers};
pub use resolve::{LogFormat, ServerOptions, TlsFiles};

/// The definition of one setting. Its flag, environment variable and configuration file key are
/// derived from its name.
pub struct Setting {
    /// The flag name without the leading dashes, from which `BASALT_<NAME>` and `instance.<name>`
    /// are derived.
    pub name: &'static str,
    /// An alternative name, accepted as a flag and as a configuration file key.
    pub alias: Option<&'static str>,
    /// The key in the configuration file, if it is not `instance.<name>`.
    pub path: Option<&'static str>,
    /// The placeholder for the value in `--help`, such as `HOST:PORT`.
    pub value: &'static str,
    /// The default value, or `None` if the setting is optional or its default is computed.
    pub default: Option<&'static str>,
    /// The description, on one line. If `default` is `None`, it must explain the behavior when the
    /// setting is omitted.
    pub help: &'static str,
}

const fn setting(name: &'static str, value: &'static str, help: &'static str) -> Setting {
    Setting { name, alias: None, path: None, value, default: None, help }
}

/// All settings, in the order in which `--help` lists them.
#[rustfmt::skip]
pub const SETTINGS: &[Setting] = &[
    Setting { alias: Some("instance-dir"), default: Some("./data"), ..setting("data-dir", "DIR", "Directory for the write-ahead log, snapshots and cluster secret; created if it does not exist") },
    setting("wal-dir", "DIR", "Directory for the write-ahead log, usually on a disk of its own. It must be empty or missing at the first start, and is remembered. With several cores, instance k uses subdirectory k. Defaults to wal in --data-dir"),
    Setting { alias: Some("iproto-listen"), default: Some("127.0.0.1:3301"), ..setting("listen", "HOST:PORT", "Address to listen on for other instances, `basalt status` and `basalt expel`. :PORT means 127.0.0.1:PORT. A wildcard host such as 0.0.0.0 requires --advertise") },
    setting("advertise", "HOST:PORT", "Address that other instances use to connect to this one. Defaults to the --listen address"),
    setting("peer", "HOST:PORT[,...]", "Comma-separated addresses of instances through which to join a cluster. If this is omitted or lists only this server, an instance with an empty data directory bootstraps a new cluster. So does the first in a list that all listed instances share, once all of them are running without data"),
    setting("pg-listen", "HOST:PORT", "Address to listen on for PostgreSQL clients. Defaults to 127.0.0.1 and the --listen port plus 1026, which is 4327 for 3301"),
    setting("pg-advertise", "HOST:PORT", "Address at which PostgreSQL clients reach this instance, which shard-aware drivers read from the cluster. Set it behind NAT or in a container. Defaults to the --pg-listen address, with a wildcard host replaced by that of --advertise"),
    setting("http-listen", "HOST:PORT", "Address to listen on for HTTP: the cluster page, /metrics and health checks. Defaults to 127.0.0.1 and the --listen port plus 2026, which is 5327 for 3301"),
    Setting { default: Some("auto"), ..setting("http-auth", "MODE", "Authentication for the cluster page, its API and /metrics. With password, clients need the password of a member of pg_monitor. With none, they need no password. With auto, they need none if --http-listen is a loopback address; otherwise they need one, and other machines must send it over HTTPS") },
    Setting { path: Some("cluster.init_replication_factor"), ..setting("init-replication-factor", "N", "Number of replicas of each row in a new cluster, from 1 to 9. A cluster with a lower factor refuses a joining instance. By default a new cluster has one replica, and admits no other machine until a factor is chosen, here or with ALTER SYSTEM") },
    Setting { path: Some("cluster.init_degraded_writes"), ..setting("init-degraded-writes", "on|off", "Initial value of the parameter degraded_writes, used by the first instance and by a joining arbiter. With on, writes continue with one copy while one of two replicas is down. With off, they are rejected. There is no default, and an arbiter cannot join without a value") },
    Setting { path: Some("cluster.init_locale"), ..setting("init-locale", "LOCALE", "Locale of the databases of a new cluster, such as en_US.UTF-8, which determines the order of text. With C.UTF-8, text sorts by code point. Defaults to the language in LC_ALL, LC_COLLATE and LC_CTYPE, or LANG, and otherwise to C.UTF-8") },
    Setting { path: Some("cluster.init_icu_locale"), ..setting("init-icu-locale", "LOCALE", "ICU locale of the databases of a new cluster, such as en-US. It determines the order and case of text instead of --init-locale. None by default") },
    setting("failure-domain", "JSON|K=V,...", "Location of this instance as KEY=VALUE pairs or a JSON object, for example dc=east,rack=r1. The members of a replica set are placed in different failure domains. Keys are case-insensitive. Empty by default"),
    Setting { default: Some("default"), ..setting("tier", "NAME", "Tier (group of replica sets) that this instance belongs to. The tier of the instance that bootstraps the cluster becomes the default one for tables") },
    Setting { path: Some("cluster.tier"), ..setting("tiers", "YAML", "Definitions of tiers, for example {cold: {replication_factor: 2, bucket_count: 1000}, compute: {bucket_count: 0, can_vote: false}, arbiter: {arbiter: true}}. Tiers that the cluster lacks are added, and an instance whose definitions contradict the cluster's does not start. None by default") },
    Setting { path: Some("cluster.name"), ..setting("cluster-name", "NAME", "Name of the cluster. A new cluster is named basalt by default. If this is set on a joining instance, a cluster with a different name rejects it") },
    Setting { path: Some("instance.name"), ..setting("instance-name", "NAME", "Name of this instance. With several --cores, instance k is named NAME_k. By default the cluster assigns a name") },
    setting("replicaset-name", "NAME", "Name of the replica set to join. By default the cluster chooses one"),
    setting("cluster-secret-file", "FILE", "File with the shared secret that authenticates instances to each other. To join a cluster, use a copy of cluster.secret from any member's data directory. Defaults to cluster.secret in --data-dir, which the bootstrapping instance generates, and which is copied from a --peer that the same user runs on a loopback address. Reloaded on change or SIGHUP"),
    setting("tls-cert", "FILE", "PEM file with this instance's certificate and any intermediate certificates. Enables TLS for PostgreSQL clients, HTTP and other instances; plaintext connections are still accepted unless --tls-required is set. Requires --tls-key. Reloaded on change or SIGHUP. TLS is disabled by default"),
    setting("tls-key", "FILE", "PEM file with the private key for --tls-cert. Required if --tls-cert is set"),
    setting("tls-ca", "FILE", "PEM file with trusted CA certificates. If set, this instance connects to other instances only over TLS and verifies their certificates. Requires --tls-cert and --tls-key. By default it connects in plaintext"),
    setting("tls-client-ca", "FILE", "PEM file with the CA certificates that sign the certificates of PostgreSQL clients, for the rules in --hba-file that require one. Requires --tls-cert and --tls-key. Reloaded on change or SIGHUP. By default clients are not asked for a certificate"),
    setting("tls-required", "PORT[,...]", "Ports that refuse plaintext connections: clients, http, peers, or all. Health checks, cancel requests and the admin socket are exempt. Requires --tls-cert, and for peers also --tls-ca. None by default"),
    setting("hba-file", "FILE", "File with host-based authentication rules in the syntax of pg_hba.conf, which decide who may log in from where, and by which method. Reloaded on change or SIGHUP. By default every TCP client needs its role's password, and the admin socket needs none"),
    setting("cores", "LIST", "CPU cores to use: all, or a list such as 0-3,6. One instance is pinned to each. With several cores, instance k (from 0) adds k to each port and uses subdirectory k of --data-dir, and the --pg-listen port passes each client to the best instance. An instance that has run alone becomes instance 0, and keeps its paths and its name. Defaults to one unpinned instance"),
    setting("memory", "SIZE", "Memory limit per instance, in bytes or with a suffix K, M, G or T (powers of 1024); at least 64M. One statement may use up to a quarter of it. Defaults to two thirds of the memory of the machine or container, divided by its number of cores, but at least 1G if that fits. An instance whose rows need more gets that while the machine has room"),
    Setting { default: Some("10"), ..setting("drain-timeout", "SECONDS", "Time for which a stopping server lets open transactions finish, from 0 to 3600. Allow 20 seconds more before a service manager kills the process") },
    setting("admin-sock", "PATH", "Path of the Unix socket for `basalt admin`, which gives superuser access without a password. With several --cores, instance k uses PATH.k. Defaults to admin.sock in the instance's data directory"),
    Setting { default: Some("/usr/share/basalt"), ..setting("share-dir", "DIR", "Directory that holds the files of plugins, in a subdirectory NAME/VERSION for each version. Every instance except an arbiter needs the same files") },
    setting("plugin-listen", "NAME=HOST:PORT[,...]", "TCP ports for the services of plugins that have a protocol of their own. NAME is PLUGIN.SERVICE. None by default"),
    setting("audit", "FILE", "File to which logins, schema changes and privilege changes are appended as JSON lines. Reopened on SIGHUP. Disabled by default"),
    setting("record", "DIR", "Directory in which to record all input of each instance for `basalt-sim replay`, in a new file per start. Recordings contain rows, statements and passwords, and grow without limit. Disabled by default"),
    Setting { default: Some("info"), ..setting("log-level", "LEVEL", "Log level: off, error, warn, info, debug, trace, or a filter such as info,basalt=debug. Read from the configuration file again on SIGHUP") },
    Setting { default: Some("plain"), ..setting("log-format", "FORMAT", "Format of the log on stderr: plain or json") },
];

impl Setting {
    /// Returns the name of the environment variable, such as `BASALT_DATA_DIR`.
    pub fn variable(&self) -> String {
        format!("BASALT_{}", self.name.to_uppercase().replace('-', "_"))
    }

    /// Returns the key in the configuration file, such as `instance.data_dir`.
    pub fn file_path(&self) -> String {
        match self.path {
            Some(path) => path.to_owned(),
            None => format!("instance.{}", self.name.replace('-', "_")),
        }
    }

    /// Returns the setting whose configuration file key or alias is `path`.
    fn from_file_path(path: &str) -> Option<&'static Setting> {
        SETTINGS.iter().find(|setting| {
            let alias = setting.alias.map(|alias| format!("instance.{}", alias.replace('-', "_")));
            setting.file_path() == path || alias.as_deref() == Some(path)
        })
    }
}

/// The unparsed value of a setting, and its source as shown in error messages (such as `--listen`).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RawValue {
    pub text: String,
    pub source: String,
}

/// Unparsed values by setting name, from one source or merged from several.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Values(BTreeMap<&'static str, RawValue>);

impl Values {
    pub fn set(&mut self, name: &'static str, text: impl Into<String>, source: impl Into<String>) {
        self.0.insert(name, RawValue { text: text.into(), source: source.into() });
    }

    pub fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// Returns a YAML configuration file that has these values.
    pub fn to_file(&self) -> String {
        let (mut out, mut last_section) = (String::new(), String::new());
        let given = SETTINGS.iter().filter_map(|of| Some((of.file_path(), self.get(of.name)?)));
        for (path, raw) in BTreeMap::from_iter(given) {
            let (section, key) = path.split_once('.').expect("every key is in a section");
            if section != last_section {
                section.clone_into(&mut last_section);
                out.push_str(&format!("{section}:\n"));
            }
            // JSON is a subset of YAML. Only the definitions of tiers are not a string.
            let value = match tiers::parse(&raw.text) {
                Ok(tiers) if path == tiers::PATH => serde_json::json!(tiers),
                _ => serde_json::json!(raw.text),
            };
            out.push_str(&format!("  {key}: {value}\n"));
        }
        out
    }

    fn get(&self, name: &str) -> Option<&RawValue> {
        self.0.get(name)
    }

    /// Merges two sources, using `weaker` only for settings, and keys of tiers, that `self` does
    /// not set.
    fn or(mut self, weaker: Values) -> Values {
        for (name, raw) in weaker.0 {
            match self.0.get_mut(name) {
                Some(own) if name == "tiers" => *own = tiers::merge(own, &raw),
                Some(_) => {}
                None => drop(self.0.insert(name, raw)),
            }
        }
        self
    }

    /// Collects the settings from the environment, using `variable` to look up each variable.
    pub fn from_environment(variable: impl Fn(&str) -> Option<String>) -> Values {
        let mut values = Values::default();
        for setting in SETTINGS {
            if let Some(text) = variable(&setting.variable()) {
                values.set(setting.name, text, setting.variable());
            }
        }
        values
    }

    fn defaults() -> Values {
        let mut values = Values::default();
        for setting in SETTINGS {
            if let Some(default) = setting.default {
                values.set(setting.name, default, "the default");
            }
        }
        values
    }
}

/// The unmerged configuration sources of `basalt run`.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    pub flags: Values,
    /// The `-c PATH=VALUE` arguments in command-line order. Later ones take precedence.
    pub overrides: Vec<String>,
    pub environment: Values,
    /// The name and contents of the file given by `--config` or `BASALT_CONFIG`.
    pub file: Option<(String, String)>,
    /// The locale of the process, which applies without `--init-locale`.
    pub process_locale: InitialLocale,
}

impl Sources {
    /// Merges the sources by precedence, without the defaults.
    pub fn given(&self) -> Result<Values> {
        let mut overrides = Values::default();
        for text in &self.overrides {
            overrides = file::override_values(text)?.or(overrides);
        }
        let file = match &self.file {
            Some((name, text)) => {
                file::values(name, text).with_context(|| format!("configuration file {name}"))?
            }
            None => Values::default(),
        };
        Ok(self.flags.clone().or(overrides).or(self.environment.clone()).or(file))
    }

    /// Merges the sources by precedence, then parses and validates the result.
    pub fn resolve(self) -> Result<ServerOptions> {
        let mut options = resolve::options(&self.given()?.or(Values::defaults()))?;
        let InitialLocale { lc_collate, lc_ctype, .. } = self.process_locale;
        options.locale.lc_collate = options.locale.lc_collate.or(lc_collate);
        options.locale.lc_ctype = options.locale.lc_ctype.or(lc_ctype);
        Ok(options)
    }
}

/// Returns the locale of a process whose environment `variable` looks up, as `setlocale` chooses
/// it. A category without a language keeps the default, because the encoding is always UTF-8.
pub fn process_locale(variable: impl Fn(&str) -> Option<String>) -> InitialLocale {
    let category = |name: &str| {
        let mut values = ["LC_ALL", name, "LANG"].into_iter().filter_map(&variable);
        language_locale(&values.find(|value| !value.is_empty())?)
    };
    InitialLocale {
        lc_collate: category("LC_COLLATE"),
        lc_ctype: category("LC_CTYPE"),
        icu_locale: None,
    }
}

/// Returns a commented YAML configuration file that lists every setting with its default value.
pub fn default_file() -> String {
    let mut out = String::new();
    for section in ["cluster", "instance"] {
        out.push_str(section);
        out.push_str(":\n");
        for setting in SETTINGS {
            let path = setting.file_path();
            let Some(key) = path.strip_prefix(section).and_then(|rest| rest.strip_prefix('.'))
            else {
                continue;
            };
            let value = setting.default.unwrap_or("null");
            for sentence in setting.help.split_inclusive(". ") {
                out.push_str(&format!("  # {}\n", sentence.trim_end()));
            }
            out.push_str(&format!("  {key}: {value}\n"));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locale_comes_from_the_flag_or_else_from_the_process() {
        let locale = |flag: Option<&str>, variables: &[(&str, &str)]| {
            let variable = |name: &str| {
                variables.iter().find(|(own, _)| *own == name).map(|(_, value)| (*value).to_owned())
            };
            let overrides = Vec::from_iter(flag.map(|name| format!("cluster.init_locale={name}")));
            let sources = Sources {
                overrides,
                process_locale: process_locale(variable),
                ..Sources::default()
            };
            let locale = sources.resolve()?.locale.resolve().unwrap();
            anyhow::Ok(format!("{} {}", locale.lc_collate(), locale.lc_ctype()))
        };
        let (german, swedish) = (("LANG", "de_DE.UTF-8"), ("LC_COLLATE", "sv_SE.ISO-8859-1"));
        for (flag, variables, expected) in [
            (None, &[][..], "C C.UTF-8"),
            (None, &[german, ("LC_ALL", "")], "de_DE.UTF-8 de_DE.UTF-8"),
            (None, &[german, swedish], "sv_SE.UTF-8 de_DE.UTF-8"),
            (None, &[german, swedish, ("LC_ALL", "POSIX")], "C C.UTF-8"),
            (None, &[german, ("LC_CTYPE", "UTF-8")], "de_DE.UTF-8 C.UTF-8"),
            (Some("C"), &[german], "C C"),
            (Some("fr_FR.utf8"), &[german], "fr_FR.utf8 fr_FR.utf8"),
        ] {
            assert_eq!(locale(flag, variables).unwrap(), expected, "{flag:?} {variables:?}");
        }
        let error = locale(Some("english"), &[]).unwrap_err().to_string();
        assert!(error.contains("invalid LC_COLLATE locale name"), "{error}");
    }

    fn sources() -> Sources {
        let file = "cluster: {name: from-file}\ninstance:\n  tier: from-file\n  memory: 2G\n  \
                    listen: 10.0.0.1:1\n  replicaset_name: from-file\n";
        let variables = |name: &str| match name {
            "BASALT_MEMORY" => Some("3G".to_owned()),
            "BASALT_LISTEN" => Some("10.0.0.2:2".to_owned()),
            "BASALT_REPLICASET_NAME" => Some("from-environment".to_owned()),
            _ => None,
        };
        let mut flags = Values::default();
        flags.set("listen", ":4", "--listen");
        Sources {
            flags,
            overrides: vec![
                "instance.listen=10.0.0.3:3".to_owned(),
                "instance.memory=100M".to_owned(),
                "instance.memory=400M".to_owned(),
            ],
            environment: Values::from_environment(variables),
            process_locale: InitialLocale::default(),
            file: Some(("basalt.yaml".to_owned(), file.to_owned())),
        }
    }

    #[test]
    fn sources_are_merged_in_precedence_order() {
        let options = sources().resolve().unwrap();
        assert_eq!(options.listen.to_string(), "127.0.0.1:4");
        assert_eq!(options.memory_bytes, Some(400 << 20));
        assert_eq!(options.replicaset_name.as_deref(), Some("from-environment"));
        assert_eq!(options.tier, "from-file");
        assert_eq!(options.cluster_name.as_deref(), Some("from-file"));
        assert_eq!(options.pg_listen.to_string(), "127.0.0.1:1030");
    }

    #[test]
    fn error_names_the_source_of_the_value() {
        let error_for = |change: fn(&mut Sources)| {
            let mut sources = sources();
            change(&mut sources);
            format!("{:#}", sources.resolve().unwrap_err())
        };
        type Change = fn(&mut Sources);
        let cases: [(Change, &str); 6] = [
            (|s| s.flags.set("pg-listen", "nonsense", "--pg-listen"), "--pg-listen: "),
            (|s| s.environment.set("cores", "3-1", "BASALT_CORES"), "BASALT_CORES: "),
            (|s| s.overrides.push("instance.memory=many".to_owned()), "-c instance.memory: "),
            (|s| s.overrides.push("instance.speed=9".to_owned()), "unknown key instance.speed"),
            (
                |s| s.file = Some(("b.yaml".to_owned(), "instance: {lisen: ':1'}".to_owned())),
                "configuration file b.yaml: unknown key instance.lisen",
            ),
            (
                |s| s.file = Some(("b.yaml".to_owned(), "instance: [".to_owned())),
                "configuration file b.yaml: ",
            ),
        ];
        for (change, expected) in cases {
            let message = error_for(change);
            assert!(message.starts_with(expected), "{message}");
            assert_eq!(message.lines().count(), 1, "{message}");
        }
    }

    #[test]
    fn written_file_resolves_to_the_same_options() {
        let mut sources = sources();
        sources.flags.set("tiers", "{cold: {replication_factor: 2}}", "--tiers");
        sources.flags.set("failure-domain", r#"{"dc": "a: #1"}"#, "--failure-domain");
        let file = Some(("written".to_owned(), sources.given().unwrap().to_file()));
        let from_file = Sources { file, ..Sources::default() }.resolve().unwrap();
        assert_eq!(from_file, sources.resolve().unwrap());
    }

    #[test]
    fn default_file_resolves_to_default_options() {
        let file = Some(("default".to_owned(), default_file()));
        let from_file = Sources { file, ..Sources::default() }.resolve().unwrap();
        assert_eq!(from_file, Sources::default().resolve().unwrap());
    }
}
