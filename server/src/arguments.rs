//! Command-line parsing for `basalt`. Docstrings on the clap types are the `--help` text.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Args, FromArgMatches, Parser, Subcommand};
use uuid::Uuid;

use crate::settings::{SETTINGS, Sources, Values};

/// The default `--peer` address of `basalt status` and `basalt expel`.
pub const DEFAULT_PEER: &str = "127.0.0.1:3301";
const CONFIG_HELP: &str = "YAML configuration file; `basalt config default` prints a template. \
                           Defaults to $BASALT_CONFIG, or to no file";

/// A distributed SQL database that is compatible with the PostgreSQL wire protocol.
#[derive(Parser, Debug)]
#[command(name = "basalt", version, disable_help_subcommand = true)]
pub struct Arguments {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Subcommand, Debug)]
pub enum Command {
    /// Run a server: bootstrap a new cluster, join an existing one, or restart from a data
    /// directory
    Run(RunArguments),
    /// Write the certificates and configuration files that extend one server to several hosts with
    /// TLS. Give it the same settings as `basalt run`
    Provision(ProvisionArguments),
    /// Open an SQL shell on a postgres:// URL
    Sql(SqlArguments),
    /// Open an SQL shell as the superuser on an instance's admin socket
    Admin(AdminArguments),
    /// Show the state of a cluster's instances and replica sets
    Status(StatusArguments),
    /// Permanently remove an instance or a replica set from a cluster
    Expel(ExpelArguments),
    /// Make an instance the leader of its replica set
    Promote(PromoteArguments),
    /// Set the weight that determines a replica set's share of the buckets, or cancel its drain
    SetWeight(SetWeightArguments),
    /// Move a bucket or the home of a database to a replica set, and keep it there
    Move(MoveArguments),
    /// Recover a cluster after a replica set or the ring (the Raft group for metadata) has
    /// permanently lost its quorum
    Recover(RecoverArguments),
    /// Make a copy of a data directory part of a separate cluster
    Detach(DetachArguments),
    /// Compare the rows of all replicas, and check their indexes and files
    Verify(VerifyArguments),
    /// Collect information for diagnosing a problem
    #[command(subcommand)]
    Debug(DebugCommand),
    /// Complete a rolling upgrade
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Write a backup of a stopped cluster of release 0.1 from its data directories
    Migrate(MigrateArguments),
    /// Back up a running cluster, or list, verify or delete backups
    Backup(BackupArguments),
    /// Load a backup into a new cluster, or one of its databases into any cluster
    Restore(RestoreArguments),
    /// Recommend distribution keys and global indexes, and predict their speedup
    Advise(AdviseArguments),
    /// Start a temporary local cluster with sample data and open an SQL shell
    Demo(DemoArguments),
    /// Run a benchmark against a Basalt cluster or PostgreSQL
    #[command(subcommand)]
    Bench(basalt_bench::Arguments),
    /// Create, build, package and run plugins
    #[command(subcommand)]
    Plugin(PluginCommand),
    /// Print the default configuration
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Print the script that completes basalt's commands and flags in a shell
    Completions {
        /// Shell to print the script for
        shell: clap_complete::Shell,
    },
    /// Print the version
    Version,
}

#[derive(Subcommand, Debug)]
pub enum DebugCommand {
    /// Write an archive with the status, system views, configuration, metrics and recent logs of
    /// all reachable instances. It has no secrets, row values or statement parameters
    Bundle(BundleArguments),
}

/// The arguments of `basalt debug bundle`.
#[derive(Args, Debug)]
pub struct BundleArguments {
    /// Archive to write
    #[arg(short, long, value_name = "FILE", default_value = "basalt-debug.tar.gz")]
    pub output: PathBuf,
    #[command(flatten)]
    pub cluster: ClusterArguments,
}

#[derive(Subcommand, Debug)]
pub enum UpgradeCommand {
    /// Switch the cluster to the format of the new release, after all instances run it. The old
    /// release can no longer be started afterward
    Finalize(ClusterArguments),
}

#[derive(Subcommand, Debug)]
pub enum ConfigCommand {
    /// Print a YAML configuration file that lists every setting with its default value
    Default,
}

#[derive(Subcommand, Debug)]
pub enum PluginCommand {
    /// Create a plugin project in a new directory
    New {
        /// Directory to create. Its last component is the name of the plugin
        path: PathBuf,
        /// The sdk directory of a Basalt checkout. Defaults to that of the checkout that contains
        /// this binary
        #[arg(long, value_name = "DIR", env = "BASALT_SDK")]
        sdk: Option<PathBuf>,
    },
    /// Build a plugin and install its files in target/share
    Build(BuildArguments),
    /// Build a plugin with optimizations, and write an archive to unpack in a --share-dir
    Pack {
        /// Directory of the project
        #[arg(long, value_name = "DIR", default_value = ".")]
        plugin_path: PathBuf,
        /// Build without optimizations
        #[arg(long)]
        debug: bool,
    },
    /// Build a plugin, and run it in the local cluster that topology.toml describes
    Run(PluginRunArguments),
    /// Apply a YAML file of service settings to a version of a plugin
    Configure {
        /// Name of the plugin
        name: String,
        /// Installed version to configure
        version: String,
        /// File with a mapping of keys to values for each service
        file: PathBuf,
        /// Path of an admin socket, or a postgres:// URL of a superuser
        #[arg(long, value_name = "SOCKET|URL")]
        connect: String,
    },
}

/// The arguments of `basalt backup`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct BackupArguments {
    #[command(subcommand)]
    pub command: Option<BackupCommand>,
    /// Directory, or s3://BUCKET[/PREFIX] with the settings in the AWS_ environment variables
    #[arg(long, value_name = "DIR|URL", required = true)]
    pub to: Option<String>,
    #[command(flatten)]
    pub cluster: SessionArguments,
    /// Add the changes since the last run to the newest incremental backup, or start one. The
    /// cluster keeps its changes in a replication slot until the next run
    #[arg(long, group = "kept")]
    pub incremental: bool,
    /// Like --incremental, but keep storing changes until interrupted
    #[arg(long, group = "kept")]
    pub continuous: bool,
    /// Seconds between the writes of a continuous backup [default: 1]
    #[arg(long, value_name = "SECONDS", requires = "continuous", conflicts_with = "incremental")]
    pub interval: Option<u64>,
    /// Start a new backup with a full copy, even if there is one to continue or resume
    #[arg(long)]
    pub full: bool,
    /// Encrypt the backup for this age public key (age1...). If it is repeated, any of the keys can
    /// restore it
    #[arg(long, value_name = "KEY")]
    pub recipient: Vec<String>,
}

#[derive(Subcommand, Debug)]
pub enum BackupCommand {
    /// Show the backups at a location, with the times that each can restore
    List {
        #[command(flatten)]
        from: LocationArguments,
    },
    /// Read backups completely and check them for damage
    Verify {
        #[command(flatten)]
        from: LocationArguments,
        #[command(flatten)]
        keys: IdentityArguments,
        /// ID of the backup to check. Defaults to all
        #[arg(long, value_name = "ID")]
        backup: Option<String>,
        /// Admin socket or superuser's postgres:// URL of the cluster. The check then fails unless
        /// a backup reaches the time of the last one that the cluster has recorded
        #[arg(long, value_name = "SOCKET|URL")]
        connect: Option<String>,
    },
    /// Delete old backups
    Prune {
        #[command(flatten)]
        from: LocationArguments,
        /// Number of complete backups to keep for each cluster
        #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
        keep: u16,
    },
}

/// The arguments of `basalt restore`.
#[derive(Args, Debug)]
#[command(group(clap::ArgGroup::new("selection").multiple(true)))]
pub struct RestoreArguments {
    #[command(flatten)]
    pub from: LocationArguments,
    #[command(flatten)]
    pub keys: IdentityArguments,
    #[command(flatten)]
    pub cluster: SessionArguments,
    /// ID of the backup. Defaults to the newest one that covers the requested time
    #[arg(long, value_name = "ID")]
    pub backup: Option<String>,
    /// Restore the state at this time, such as "2026-12-27 09:51:00+01". Defaults to the end of
    /// the backup
    #[arg(long, value_name = "TIME")]
    pub time: Option<String>,
    /// Restore the transactions before this position, as returned by pg_current_wal_lsn()
    #[arg(long, alias = "stamp", value_name = "LSN", conflicts_with = "time")]
    pub lsn: Option<String>,
    /// Restore only this database. The cluster can then have other databases and be in use. With
    /// --table, the database of the tables, which defaults to basalt
    #[arg(long, value_name = "NAME", group = "selection")]
    pub database: Option<String>,
    /// Restore only this table, such as orders or shop.orders, as a new table of its database. May
    /// be repeated
    #[arg(long, value_name = "NAME", group = "selection")]
    pub table: Vec<String>,
    /// Name for the restored database, which defaults to its name in the backup. With --table, give
    /// one name for each table. The default is the table's name followed by _restored
    #[arg(long = "as", value_name = "NAME", requires = "selection")]
    pub new_names: Vec<String>,
}

/// The arguments of `basalt advise`.
#[derive(Args, Debug)]
pub struct AdviseArguments {
    /// Path of an admin socket, or a postgres:// URL of a role that can read the tables and all
    /// statement statistics
    #[arg(long, value_name = "SOCKET|URL", default_value = "./data/admin.sock")]
    pub connect: String,
    /// Database to examine. Defaults to that of the connection
    #[arg(long, value_name = "NAME")]
    pub database: Option<String>,
    /// Number of cores, each with one replica set, for which to choose global indexes and predict
    /// the speedup
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..))]
    pub cores: u16,
}

/// The option that names existing backups.
#[derive(Args, Debug)]
pub struct LocationArguments {
    /// Directory, or s3://BUCKET[/PREFIX] with the settings in the AWS_ environment variables
    #[arg(long = "from", value_name = "DIR|URL")]
    pub location: String,
}

/// The option that names the keys of encrypted backups.
#[derive(Args, Debug)]
pub struct IdentityArguments {
    /// File from age-keygen with the secret key of an encrypted backup. It can be repeated
    #[arg(long, value_name = "FILE")]
    pub identity: Vec<PathBuf>,
}

/// The options for the connections of a long job.
#[derive(Args, Debug)]
pub struct SessionArguments {
    /// Path of an admin socket, or a postgres:// URL of a superuser. If it is repeated, the next
    /// instance takes over when one fails
    #[arg(long, value_name = "SOCKET|URL", default_value = "./data/admin.sock")]
    pub connect: Vec<String>,
    /// Maximum number of replica sets whose rows are transferred at the same time
    #[arg(short, long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub jobs: u16,
    /// Pass all data through this command, instead of letting the instances access the store
    #[arg(long)]
    pub through_command: bool,
}

/// The arguments of `basalt plugin build`.
#[derive(Args, Debug)]
pub struct BuildArguments {
    /// Directory of the project
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub plugin_path: PathBuf,
    /// Build with optimizations
    #[arg(long)]
    pub release: bool,
}

/// The arguments of `basalt plugin run`.
#[derive(Args, Debug)]
pub struct PluginRunArguments {
    #[command(flatten)]
    pub build: BuildArguments,
    /// File that describes the cluster and its plugins, relative to the project
    #[arg(long, value_name = "FILE", default_value = "topology.toml")]
    pub topology: PathBuf,
    /// Directory in which to keep the cluster's data between runs. Defaults to a temporary
    /// directory that is deleted on exit
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Log level: off, error, warn, info, debug or trace
    #[arg(long, value_name = "LEVEL", default_value = "warn", env = "BASALT_LOG_LEVEL")]
    pub log_level: String,
    /// Serve until interrupted, instead of opening a shell or running the script on stdin
    #[arg(long, conflicts_with = "ShellArguments")]
    pub no_shell: bool,
    #[command(flatten)]
    pub shell: ShellArguments,
}

/// The arguments of `basalt sql`.
#[derive(Args, Debug)]
pub struct SqlArguments {
    /// postgres://USER[:PASSWORD]@HOST[:PORT][/DATABASE][?PARAMETER=VALUE&...]
    ///
    /// The parameters are sslmode (disable, prefer, require or verify-full), sslrootcert,
    /// application_name and options. If the URL has no password, it is read from PGPASSWORD or
    /// prompted for.
    pub url: String,
    #[command(flatten)]
    pub shell: ShellArguments,
}

/// The arguments of `basalt admin`.
#[derive(Args, Debug)]
pub struct AdminArguments {
    /// Path of the instance's admin socket, for example data/admin.sock
    pub socket: PathBuf,
    #[command(flatten)]
    pub shell: ShellArguments,
}

/// The options shared by every command that opens the SQL shell.
#[derive(Args, Debug)]
pub struct ShellArguments {
    /// Run these statements and exit; may be repeated
    #[arg(short, long, value_name = "SQL", allow_hyphen_values = true)]
    pub command: Vec<String>,
    /// Run the rest of a script after an error; the exit status is still nonzero
    #[arg(long)]
    pub continue_on_error: bool,
    /// Print aligned tables (the default)
    #[arg(short, long, group = "format")]
    pub table: bool,
    /// Print one line of JSON per result
    #[arg(short, long, group = "format")]
    pub json: bool,
    /// Print results as CSV with a header line
    #[arg(long, group = "format")]
    pub csv: bool,
}

/// Options for connecting to a running cluster.
#[derive(Args, Debug)]
pub struct ClusterArguments {
    /// Peer address (--advertise or --listen) of any instance in the cluster. The addresses in a
    /// comma-separated list are tried in order
    #[arg(long, value_name = "HOST:PORT", default_value = DEFAULT_PEER, env = "BASALT_PEER")]
    pub peer: String,
    /// File that contains the cluster secret. Every instance keeps a copy as cluster.secret in its
    /// data directory. Defaults to the copy of the peer, if the same user runs it on a loopback
    /// address, and otherwise to ./data/cluster.secret
    #[arg(long, value_name = "FILE", env = "BASALT_CLUSTER_SECRET_FILE")]
    pub cluster_secret_file: Option<PathBuf>,
    /// PEM file with trusted CA certificates. If set, the command connects over TLS
    #[arg(long, value_name = "FILE", env = "BASALT_TLS_CA")]
    pub tls_ca: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub struct StatusArguments {
    #[command(flatten)]
    pub cluster: ClusterArguments,
}

#[derive(Args, Debug)]
pub struct ExpelArguments {
    /// UUID of the instance to remove, as shown by `basalt status` and the _pico_instance table
    #[arg(value_name = "UUID", value_parser = instance_uuid, required_unless_present_any = ["instance_uuid", "replicaset"])]
    pub uuid: Option<Uuid>,
    /// UUID of the instance to remove, as an alternative to the positional argument
    #[arg(long, value_name = "UUID", conflicts_with = "uuid")]
    pub instance_uuid: Option<Uuid>,
    /// Remove this replica set instead of one instance. Its instances must keep running until its
    /// buckets have moved to other replica sets
    #[arg(long, value_name = "NAME", conflicts_with_all = ["uuid", "instance_uuid"])]
    pub replicaset: Option<String>,
    #[command(flatten)]
    pub cluster: ClusterArguments,
    /// Start the removal even if the other replica sets have no room for the rows, or if the
    /// instance's replica set has lost its quorum
    #[arg(long)]
    pub force: bool,
}

#[derive(Args, Debug)]
pub struct PromoteArguments {
    /// Name of the instance, as shown by `basalt status`
    pub instance: String,
    #[command(flatten)]
    pub cluster: ClusterArguments,
}

#[derive(Args, Debug)]
pub struct SetWeightArguments {
    /// Name of the replica set, as shown by `basalt status`
    pub replicaset: String,
    /// Weight from 1 to 1000. A new replica set has the weight 1
    pub weight: u32,
    #[command(flatten)]
    pub cluster: ClusterArguments,
}

#[derive(Args, Debug)]
pub struct MoveArguments {
    /// Bucket to move, as shown by basalt_stat_hot_buckets or bucket_id()
    #[arg(
        long,
        value_name = "ID",
        required_unless_present = "database",
        conflicts_with = "database"
    )]
    pub bucket: Option<u16>,
    /// Database whose home to move
    #[arg(long, value_name = "NAME")]
    pub database: Option<String>,
    /// Name of the destination replica set, as shown by `basalt status`
    #[arg(long, value_name = "NAME", required_unless_present = "unpin", conflicts_with = "unpin")]
    pub to: Option<String>,
    /// Let the governor place the bucket or home again, and cancel its move
    #[arg(long)]
    pub unpin: bool,
    #[command(flatten)]
    pub cluster: ClusterArguments,
}

#[derive(Args, Debug)]
pub struct VerifyArguments {
    /// Check the WAL in the data directory of a stopped server, instead of a running cluster
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub cluster: ClusterArguments,
}

#[derive(Args, Debug)]
pub struct MigrateArguments {
    /// The data directories of all processes of the cluster, which are only read
    #[arg(long, value_name = "DIR", num_args = 1.., required = true)]
    pub data_dir: Vec<PathBuf>,
    /// The location of the backup: a directory, or s3://BUCKET[/PREFIX]
    #[arg(long, value_name = "LOCATION")]
    pub to: String,
    /// Continue without the directories of lost instances, if other replicas have their data. The
    /// backup then lacks the commits that had reached only the lost instances
    #[arg(long)]
    pub allow_missing: bool,
}

#[derive(Args, Debug)]
pub struct DetachArguments {
    /// The copied data directory, which must not be in use
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Name of the new cluster. Give the same name to all copies that belong together, and another
    /// name to each further clone
    #[arg(long, value_name = "NAME", value_parser = cluster_name)]
    #[arg(required_unless_present = "undo")]
    pub cluster_name: Option<String>,
    /// Return a directory that was detached by mistake to its cluster. This is possible until it
    /// has run in the new one
    #[arg(long, conflicts_with_all = ["cluster_name", "wal_is_copied"])]
    pub undo: bool,
    /// Confirm that the symbolic link wal in the directory leads to a copy of the write-ahead log,
    /// and not to the original's. Required if the original was started with --wal-dir
    #[arg(long)]
    pub wal_is_copied: bool,
}

fn cluster_name(text: &str) -> Result<String, &'static str> {
    let is_valid = (1..=63).contains(&text.len()) && !text.contains(char::is_control);
    is_valid.then(|| text.to_owned()).ok_or("expected a name of 1 to 63 bytes")
}

#[derive(Args, Debug)]
pub struct RecoverArguments {
    /// Apply the plan with this ID. Without it, the command only prints a plan
    #[arg(long, value_name = "ID")]
    pub apply: Option<String>,
    /// Continue without these replica sets, which have no replica left. Their rows are lost
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub give_up: Vec<String>,
    #[command(flatten)]
    pub cluster: ClusterArguments,
}

fn instance_uuid(text: &str) -> Result<Uuid, &'static str> {
    text.parse()
        .map_err(|_| "expected a UUID from `basalt status`; use --replicaset for a replica set")
}

/// A predefined cluster of `basalt demo`.
#[derive(clap::ValueEnum, Clone, Copy, Debug)]
pub enum DemoTopology {
    /// Two replica sets, each with one instance in each of three data centers
    ThreeDc,
    /// Two replica sets in two data centers, and an arbiter in a third
    Arbiter,
    /// The tiers hot, cold and compute in three data centers
    Tiers,
}

/// A workload of `basalt demo`.
#[derive(clap::ValueEnum, Clone, Copy, Debug)]
pub enum DemoWorkload {
    /// Transfers between accounts, with a check of the total and of every acknowledged transfer
    Bank,
}

/// The arguments of `basalt demo`.
#[derive(Args, Debug)]
pub struct DemoArguments {
    /// Number of instances, from 1 to 32. Defaults to 3
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=32))]
    pub nodes: Option<u8>,
    /// Number of replicas of each row, from 1 to 9. Defaults to 3, or to --nodes if that is smaller
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=9))]
    pub replication_factor: Option<u8>,
    /// Start a predefined cluster with several data centers
    #[arg(long, value_name = "NAME", conflicts_with_all = ["nodes", "replication_factor"])]
    pub topology: Option<DemoTopology>,
    /// Run a workload in the background and check its results, instead of loading the sample data.
    /// The default topology is then three-dc
    #[arg(long, value_name = "NAME")]
    pub workload: Option<DemoWorkload>,
    /// Maximum number of transactions per second that the workload starts
    #[arg(long, value_name = "N", default_value_t = 1_000, requires = "workload", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub rate: u32,
    /// Directory in which to keep the cluster's data between runs. Defaults to a temporary
    /// directory that is deleted on exit
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Log level: off, error, warn, info, debug, trace, or a filter such as info,basalt=debug
    #[arg(long, value_name = "LEVEL", default_value = "warn", env = "BASALT_LOG_LEVEL")]
    pub log_level: String,
    /// Directory that holds the files of plugins
    #[arg(long, value_name = "DIR", default_value = "/usr/share/basalt", env = "BASALT_SHARE_DIR")]
    pub share_dir: PathBuf,
    /// Do not load the sample data into a new cluster
    #[arg(long)]
    pub empty: bool,
    /// Serve until interrupted, instead of opening a shell or running the script on stdin
    #[arg(long, conflicts_with = "ShellArguments")]
    pub no_shell: bool,
    #[command(flatten)]
    pub shell: ShellArguments,
}

/// The arguments of `basalt provision`.
#[derive(Args, Debug)]
pub struct ProvisionArguments {
    /// Names or IP addresses of all hosts, starting with that of the existing server
    #[arg(long, value_name = "HOST[,...]", value_delimiter = ',', required = true)]
    pub hosts: Vec<String>,
    /// Directory for the certificate authority and for the files of each host. An authority that
    /// is already there is reused
    #[arg(long, value_name = "DIR", default_value = "hosts")]
    pub output: PathBuf,
    /// Directory into which you will copy the files on each host
    #[arg(long, value_name = "DIR", default_value = "/etc/basalt")]
    pub install_dir: PathBuf,
    #[command(flatten, next_help_heading = "Settings of the existing server")]
    pub server: RunArguments,
}

/// The command line of `basalt run`: setting flags, `-c` overrides and the configuration file path.
#[derive(Debug, Default)]
pub struct RunArguments {
    flags: Values,
    overrides: Vec<String>,
    config: Option<PathBuf>,
}

impl RunArguments {
    /// Combines the command line with the environment and the configuration file. Fails if the file
    /// cannot be read.
    pub fn sources(&self) -> Result<Sources> {
        let environment = Values::from_environment(|name| std::env::var(name).ok());
        let config =
            self.config.clone().or_else(|| std::env::var_os("BASALT_CONFIG").map(PathBuf::from));
        let file = match config {
            Some(path) => {
                let name = path.display().to_string();
                let text = basalt_plugin_host::text_file::read(&path)
                    .with_context(|| format!("cannot read configuration file {name}"))?;
                Some((name, text))
            }
            None => None,
        };
        Ok(Sources {
            flags: self.flags.clone(),
            overrides: self.overrides.clone(),
            environment,
            file,
            process_locale: crate::settings::process_locale(|name| std::env::var(name).ok()),
        })
    }
}

// The flags are generated from `SETTINGS`, so every flag also has an environment variable and a
// configuration file key.
impl Args for RunArguments {
    fn augment_args(command: clap::Command) -> clap::Command {
        let command = command
            .arg(
                Arg::new("config")
                    .long("config")
                    .value_name("FILE")
                    .value_parser(clap::value_parser!(PathBuf))
                    .help(CONFIG_HELP),
            )
            .arg(
                Arg::new("set")
                    .short('c')
                    .value_name("PATH=VALUE")
                    .action(ArgAction::Append)
                    .help("Override a configuration file key, for example instance.memory=2G"),
            )
            .after_help(
                "Each setting also has an environment variable, such as BASALT_PG_LISTEN.\n\
                 Precedence, highest first: flags, -c, environment, configuration file.",
            );
        SETTINGS.iter().fold(command, |command, setting| {
            let help = match setting.default {
                Some(default) => format!("{} [default: {default}]", setting.help),
                None => setting.help.to_owned(),
            };
            let arg = Arg::new(setting.name)
                .long(setting.name)
                .aliases(setting.alias)
                .value_name(setting.value)
                .action(ArgAction::Append)
                .help(help);
            command.arg(arg)
        })
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for RunArguments {
    fn from_arg_matches(matches: &ArgMatches) -> Result<RunArguments, clap::Error> {
        let mut arguments = RunArguments::default();
        arguments.update_from_arg_matches(matches)?;
        Ok(arguments)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.config = matches.get_one::<PathBuf>("config").cloned();
        self.overrides = matches.get_many::<String>("set").unwrap_or_default().cloned().collect();
        for setting in SETTINGS {
            let Some(given) = matches.get_many::<String>(setting.name) else { continue };
            let given: Vec<_> = given.map(String::as_str).collect();
            if given.len() > 1 && setting.name != "peer" {
                let message = format!("--{} is given more than once\n", setting.name);
                return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
            }
            self.flags.set(setting.name, given.join(","), format!("--{}", setting.name));
        }
        Ok(())
    }
}

impl Arguments {
    /// Parses the process's arguments. For help, version or a usage error, prints the text and
    /// returns the exit status as `Err`.
    pub fn parse_or_report() -> Result<Arguments, ExitCode> {
        Arguments::try_parse().map_err(|error| match error.kind() {
            ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
                let _ = error.print();
                ExitCode::SUCCESS
            }
            ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
                let _ = error.print();
                ExitCode::from(2)
            }
            _ => {
                crate::print_stderr(&format!(
                    "basalt: {}\n",
                    usage_error_line(&error.render().to_string())
                ));
                ExitCode::from(2)
            }
        })
    }
}

/// Reduces a rendered clap error to one line, without the usage text and tips. A URL is hidden,
/// because it may contain a password.
fn usage_error_line(rendered: &str) -> String {
    let first_paragraph = rendered.split("\n\n").next().unwrap_or_default();
    let line = crate::one_line(first_paragraph.trim_start_matches("error: "));
    let words = line.split(' ').map(|word| if word.contains("://") { "<URL>" } else { word });
    words.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    fn run_sources(args: &[&str]) -> Sources {
        let arguments = Arguments::try_parse_from(args).unwrap();
        let Command::Run(run) = arguments.command else { panic!("{args:?} is not a run") };
        Sources { flags: run.flags, overrides: run.overrides, ..Sources::default() }
    }

    #[test]
    fn the_definition_is_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn aliases_and_repeated_peers_are_accepted() {
        let args = "basalt run --instance-dir tmp/i1 --iproto-listen :3301 --peer :3301 --peer a:1,b:2 \
                     --init-replication-factor 2 --failure-domain {\"dc\":\"dc1\"}";
        let options = run_sources(&args.split_whitespace().collect::<Vec<_>>()).resolve().unwrap();
        assert_eq!(options.data_dir, PathBuf::from("tmp/i1"));
        assert_eq!(options.listen.to_string(), "127.0.0.1:3301");
        let peers: Vec<_> = options.peers.iter().map(ToString::to_string).collect();
        assert_eq!(peers, ["127.0.0.1:3301", "a:1", "b:2"]);
        assert_eq!(options.init_replication_factor, Some(2));
        assert_eq!(options.failure_domain["DC"], "dc1");
    }

    #[test]
    fn usage_errors_are_one_line() {
        for args in [
            &["basalt", "run", "--nonsense"][..],
            &["basalt", "run", "--listen", "a:1", "--listen", "b:1"],
            &["basalt", "admin"],
            &["basalt", "demo", "--nodes", "many"],
            &["basalt", "fly"],
            &["basalt", "admin", "x.sock", "-t", "-j"],
        ] {
            let error = Arguments::try_parse_from(args).unwrap_err();
            let line = usage_error_line(&error.render().to_string());
            assert!(!line.is_empty() && !line.contains(['\n', '\u{1b}']), "{args:?}: {line:?}");
        }
    }
}
