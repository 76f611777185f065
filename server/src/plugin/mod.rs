//! `basalt plugin`: the commands for the author of a plugin.
//!
//! | module | contents |
//! |---|---|
//! | `project` | creating, building and packaging a project |
//! | `topology` | the cluster of a `topology.toml`, and the statements that install its plugins |

mod project;
mod topology;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result};

use crate::arguments::{DemoArguments, PluginCommand, PluginRunArguments};
use crate::shell::{Connection, Target};
use crate::{demo, print_stdout};
use topology::{Config, Topology};

/// Runs a subcommand of `basalt plugin`, and returns the process's exit status.
pub fn run(command: PluginCommand) -> Result<ExitCode> {
    let report = match command {
        PluginCommand::New { path, sdk } => {
            project::create(&path, sdk)?;
            format!("Created {}", path.display())
        }
        PluginCommand::Build(arguments) => {
            let built = project::build(&arguments.plugin_path, arguments.release)?;
            format!("Installed {} {} in {}", built.name, built.version, built.share_dir.display())
        }
        PluginCommand::Pack { plugin_path, debug } => {
            format!("Wrote {}", project::build(&plugin_path, !debug)?.pack()?.display())
        }
        PluginCommand::Run(arguments) => return run_cluster(arguments),
        PluginCommand::Configure { name, version, file, connect } => {
            configure(&name, &version, &file, &connect)?
        }
    };
    print_stdout(&(report + "\n"));
    Ok(ExitCode::SUCCESS)
}

fn read(path: &Path) -> Result<String> {
    basalt_plugin_host::text_file::read(path)
        .with_context(|| format!("cannot read {}", path.display()))
}

fn run_cluster(arguments: PluginRunArguments) -> Result<ExitCode> {
    let PluginRunArguments { build, topology, data_dir, log_level, no_shell, shell } = arguments;
    let path = build.plugin_path.join(topology);
    let cannot_use = || format!("cannot use {}", path.display());
    let topology = Topology::parse(&read(&path)?).with_context(cannot_use)?;
    let cluster = topology.cluster().with_context(cannot_use)?;
    let own = project::build(&build.plugin_path, build.release)?;
    let mut statements = topology.pre_install_sql.clone();
    for (name, plugin) in &topology.plugin {
        let version = match &plugin.path {
            Some(path) => {
                project::import(&build.plugin_path.join(path), name, &own.share_dir, build.release)?
            }
            None if *name == own.name => own.version.clone(),
            None => anyhow::bail!(
                "plugin {name} is not this project, so it needs a path in {}",
                path.display()
            ),
        };
        statements.extend(plugin.statements(name, &version));
    }
    statements.extend(topology.post_install_sql);
    let arguments = DemoArguments {
        nodes: None,
        replication_factor: None,
        topology: None,
        workload: None,
        rate: 0,
        data_dir,
        log_level,
        share_dir: own.share_dir,
        empty: true,
        no_shell,
        shell,
    };
    demo::run_topology(&arguments, cluster, statements)
}

/// Sets the values in `file` with one statement, so that they take effect together.
fn configure(name: &str, version: &str, file: &Path, connect: &str) -> Result<String> {
    let is_part = |c: char| c.is_ascii_alphanumeric() || ".-+".contains(c);
    anyhow::ensure!(version.chars().all(is_part), "invalid version \"{version}\"");
    let services: BTreeMap<String, Config> =
        basalt_plugin_host::text_file::parse_yaml(&read(file)?).with_context(|| {
            format!("{} must have the form SERVICE: {{KEY: VALUE}}", file.display())
        })?;
    let mut connection = Connection::open(Target::from_socket_or_url(connect)?)?;
    let statement = topology::set_statement(
        name,
        version,
        services.iter().map(|(name, config)| (&**name, config)),
    );
    connection
        .execute(&statement.with_context(|| format!("{} has no settings", file.display()))?)?;
    Ok(format!("Configured {name} {version}"))
}
