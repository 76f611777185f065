//! The command line of `basalt bench`. Docstrings on the clap types are the `--help` text.

use std::time::Duration;

use basalt_client::{IsolationLevel, ReadPreference};
use clap::{Args, Subcommand, ValueEnum, value_parser};

use crate::{kv, tpcb, tpcc};

/// A workload with its options.
#[derive(Subcommand, Debug)]
pub enum Arguments {
    /// The five transactions of TPC-C, without keying and think times
    Tpcc {
        #[command(flatten)]
        common: CommonArguments,
        #[command(flatten, next_help_heading = "Workload")]
        options: tpcc::TpccOptions,
    },
    /// The bank transaction of TPC-B
    Tpcb {
        #[command(flatten)]
        common: CommonArguments,
        #[command(flatten, next_help_heading = "Workload")]
        options: tpcb::TpcbOptions,
    },
    /// Reads and writes of single rows by key
    Kv {
        #[command(flatten)]
        common: CommonArguments,
        #[command(flatten, next_help_heading = "Workload")]
        options: kv::KeyValueOptions,
    },
}

impl Arguments {
    pub fn common(&self) -> &CommonArguments {
        let (Arguments::Tpcc { common, .. }
        | Arguments::Tpcb { common, .. }
        | Arguments::Kv { common, .. }) = self;
        common
    }
}

/// The options that all workloads have.
#[derive(Args, Debug)]
pub struct CommonArguments {
    /// URL of any instance, or of a PostgreSQL server, as for `basalt sql`
    pub url: String,
    /// Steps to perform. Loading first drops the workload's tables, whose names start with tpcc_,
    /// tpcb_ or kv_
    #[arg(long, value_name = "STEP,...", value_delimiter = ',', default_value = "load,run,check")]
    pub(crate) steps: Vec<Step>,
    /// Number of concurrent clients
    #[arg(short, long, value_name = "N", default_value_t = 16, value_parser = value_parser!(u16).range(1..))]
    pub(crate) clients: u16,
    /// Number of threads that share the clients
    #[arg(short = 'j', long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u16).range(1..=1024))]
    pub(crate) threads: u16,
    /// Duration of the measurement
    #[arg(short = 'T', long = "seconds", value_name = "SECONDS", default_value = "30", value_parser = seconds)]
    pub(crate) duration: Duration,
    /// Measure this number of operations instead of a duration
    #[arg(short = 'n', long, value_name = "N", conflicts_with = "duration")]
    pub(crate) operations: Option<u64>,
    /// Duration of the run before the measurement, in which connections are opened
    #[arg(long, value_name = "SECONDS", default_value = "2", value_parser = seconds)]
    pub(crate) warmup: Duration,
    /// Spread operations over all instances instead of sending each to the owner of its rows
    #[arg(long)]
    pub(crate) no_routing: bool,
    /// Members of a replica set that run queries outside transactions
    #[arg(long, value_name = "MEMBER", default_value = "leader")]
    pub(crate) read_preference: Member,
    /// Isolation level of transactions. Defaults to that of the server
    #[arg(long, value_name = "LEVEL")]
    pub(crate) isolation: Option<Isolation>,
    /// Seed of the generated data and operations. Defaults to a random one
    #[arg(long, value_name = "N")]
    pub(crate) seed: Option<u64>,
    /// Print the report as JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Step {
    Load,
    Run,
    Check,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Member {
    Leader,
    Replica,
    Any,
}

impl Member {
    pub fn preference(self) -> ReadPreference {
        match self {
            Member::Leader => ReadPreference::Leader,
            Member::Replica => ReadPreference::Replica,
            Member::Any => ReadPreference::Any,
        }
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Isolation {
    ReadCommitted,
    Serializable,
}

impl Isolation {
    pub fn level(self) -> IsolationLevel {
        match self {
            Isolation::ReadCommitted => IsolationLevel::ReadCommitted,
            Isolation::Serializable => IsolationLevel::Serializable,
        }
    }

    /// Returns the level's name as `SHOW` prints it.
    pub fn name(self) -> &'static str {
        match self {
            Isolation::ReadCommitted => "read committed",
            Isolation::Serializable => "serializable",
        }
    }
}

fn seconds(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.parse().ok().filter(|seconds| (0.0..=1e8).contains(seconds));
    seconds.map(Duration::from_secs_f64).ok_or("expected a number of seconds")
}
