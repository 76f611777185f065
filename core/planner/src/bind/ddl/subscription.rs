//! Binding of the statements that define subscriptions: checks their options.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::replication_request::{
    SubscriptionChange, SubscriptionOptions, SubscriptionRequest,
};
use basalt_catalog::replication::Secret;
use basalt_parser::replication_ast::{DescribeAction, ReplicationOption, SubscriptionAction};
use basalt_pgwire::connection_string::ConnectionString;
use basalt_pgwire::replication_command::check_slot_name;
use basalt_types::lsn;

use super::DdlBinder;
use super::publication::{option_bool, option_choice, option_text, unrecognized_option};

/// The options that `ALTER SUBSCRIPTION … SET` accepts.
const SETTABLE: &[&str] =
    &["slot_name", "synchronous_commit", "binary", "streaming", "disable_on_error", "apply"];
/// The further options of `CREATE SUBSCRIPTION`.
const INITIAL: &[&str] = &["connect", "enabled", "create_slot", "copy_data", "two_phase"];

impl DdlBinder<'_, '_> {
    /// Returns the command tag and the request, which lacks the publisher's tables.
    pub(super) fn subscription_request(
        &self,
        name: &str,
        action: &SubscriptionAction,
        listed: &[ReplicationOption],
    ) -> SqlResult<(&'static str, SubscriptionRequest)> {
        let (tag, allowed): (_, &[&[&str]]) = match action {
            SubscriptionAction::Create { .. } => ("CREATE SUBSCRIPTION", &[SETTABLE, INITIAL]),
            SubscriptionAction::Drop { .. } => ("DROP SUBSCRIPTION", &[]),
            SubscriptionAction::Describe(DescribeAction::Comment(_)) => ("COMMENT", &[]),
            SubscriptionAction::SetOptions => ("ALTER SUBSCRIPTION", &[SETTABLE]),
            SubscriptionAction::Skip => ("ALTER SUBSCRIPTION", &[&["lsn"]]),
            SubscriptionAction::RefreshPublications => ("ALTER SUBSCRIPTION", &[&["copy_data"]]),
            SubscriptionAction::SetPublications(_)
            | SubscriptionAction::AddPublications(_)
            | SubscriptionAction::DropPublications(_) => {
                ("ALTER SUBSCRIPTION", &[&["copy_data", "refresh"]])
            }
            _ => ("ALTER SUBSCRIPTION", &[]),
        };
        let (allowed, mut options) = (allowed.concat(), SubscriptionOptions::default());
        for option in listed {
            if !allowed.contains(&option.0.as_str()) {
                return Err(unrecognized_option("subscription", &option.0));
            }
            set_option(&mut options, option)?;
        }
        let change = match action.clone() {
            SubscriptionAction::Create { connection, publications } => {
                complete_initial_options(&mut options)?;
                SubscriptionChange::Create { connection: checked(connection)?, publications }
            }
            SubscriptionAction::SetConnection(text) => {
                SubscriptionChange::SetConnection(checked(text)?)
            }
            SubscriptionAction::SetPublications(names) => {
                SubscriptionChange::SetPublications(names)
            }
            SubscriptionAction::AddPublications(names) => {
                SubscriptionChange::AddPublications(names)
            }
            SubscriptionAction::DropPublications(names) => {
                SubscriptionChange::DropPublications(names)
            }
            SubscriptionAction::RefreshPublications => SubscriptionChange::RefreshPublications,
            SubscriptionAction::RefreshSequences => SubscriptionChange::RefreshSequences,
            SubscriptionAction::SetEnabled(is_enabled) => {
                options.is_enabled = Some(is_enabled);
                SubscriptionChange::SetOptions
            }
            SubscriptionAction::SetOptions => SubscriptionChange::SetOptions,
            SubscriptionAction::Skip => {
                SubscriptionChange::Skip(listed.first().map_or(Ok(0), skip_lsn)?)
            }
            SubscriptionAction::Describe(action) => {
                SubscriptionChange::Describe(self.description(&action)?)
            }
            SubscriptionAction::Drop { if_exists } => SubscriptionChange::Drop { if_exists },
        };
        Ok((tag, SubscriptionRequest { name: name.to_owned(), change, options, tables: None }))
    }
}

fn checked(connection: String) -> SqlResult<Secret> {
    ConnectionString::parse(&connection).map(|_| Secret(connection))
}

fn set_option(options: &mut SubscriptionOptions, option: &ReplicationOption) -> SqlResult<()> {
    match option.0.as_str() {
        "connect" => options.connects = Some(option_bool(option)?),
        "enabled" => options.is_enabled = Some(option_bool(option)?),
        "create_slot" => options.creates_slot = Some(option_bool(option)?),
        "copy_data" => options.copies_data = Some(option_bool(option)?),
        "refresh" => options.refreshes = Some(option_bool(option)?),
        "binary" => options.is_binary = Some(option_bool(option)?),
        "disable_on_error" => options.disables_on_error = Some(option_bool(option)?),
        "apply" => {
            options.is_upsert = Some(option_choice(option, &["exact", "upsert"])? == "upsert")
        }
        "synchronous_commit" => {
            let levels = ["local", "remote_write", "remote_apply", "on", "off"];
            options.synchronous_commit = Some(option_choice(option, &levels)?.to_owned());
        }
        "slot_name" => {
            let name = Some(option_text(option)?).filter(|name| *name != "none");
            name.map(check_slot_name).transpose()?;
            options.slot = Some(name.map(str::to_owned));
        }
        name @ ("streaming" | "two_phase") if option_bool(option)? => {
            return Err(SqlError::unsupported(format_args!("a subscription with {name} = true"))
                .with_hint("Transactions are received and applied when they have committed."));
        }
        _ => {}
    }
    Ok(())
}

/// Turns off the options that `connect = false` excludes, and checks those of `slot_name = NONE`.
fn complete_initial_options(options: &mut SubscriptionOptions) -> SqlResult<()> {
    let invalid = |message: String| Err(SqlError::new(SqlState::SyntaxError, message));
    let exclusive = |first: &str, second: &str| {
        invalid(format!("{first} and {second} = true are mutually exclusive options"))
    };
    let SubscriptionOptions { connects, is_enabled, creates_slot, copies_data, slot, .. } = options;
    let mut dependents =
        [("enabled", is_enabled), ("create_slot", creates_slot), ("copy_data", copies_data)];
    for (name, value) in dependents.iter_mut().filter(|_| *connects == Some(false)) {
        if value.replace(false) == Some(true) {
            return exclusive("connect = false", name);
        }
    }
    for (name, value) in dependents.iter().take(2).filter(|_| *slot == Some(None)) {
        match **value {
            Some(false) => {}
            Some(true) => return exclusive("slot_name = NONE", name),
            None => {
                return invalid(format!(
                    "subscription with slot_name = NONE must also set {name} = false"
                ));
            }
        }
    }
    Ok(())
}

/// Returns the position in `SKIP (lsn = …)`, or 0 for `NONE`.
fn skip_lsn(option: &ReplicationOption) -> SqlResult<u64> {
    match option_text(option)? {
        "none" => Ok(0),
        text => Some(lsn::parse(text)?).filter(|lsn| *lsn != 0).ok_or_else(|| {
            SqlError::new(
                SqlState::InvalidParameterValue,
                format!("invalid WAL location (LSN): {text}"),
            )
        }),
    }
}
