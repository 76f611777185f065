//! The description of settings in `pg_settings`, where a number is shown in its base unit.

use basalt_sysviews::virtual_table::SettingRow;

use super::definitions::{SUPERUSER_SETTINGS, Setting, SettingKind, Unit};

/// Returns the row of `setting`, whose value `SHOW` displays as `shown`.
pub(super) fn row(setting: &Setting, shown: &str) -> SettingRow {
    let kind = value_kind(setting);
    let mut row = SettingRow {
        name: setting.name.to_owned(),
        value: shown.to_owned(),
        default: setting.default.to_owned(),
        description: setting.description.to_owned(),
        context: context(setting),
        ..SettingRow::default()
    };
    row.ty = match kind {
        SettingKind::Bool => "bool",
        SettingKind::Float | SettingKind::Fraction => "real",
        SettingKind::Enum(choices) => {
            row.choices = choices;
            "enum"
        }
        SettingKind::Int { min, max, unit } => {
            for text in [&mut row.value, &mut row.default] {
                if let Some(number) = in_base_unit(text, unit) {
                    *text = number.to_string();
                }
            }
            row.unit = unit.scales().first().map(|(name, _)| *name);
            row.range = (setting.kind == kind).then_some((min, max));
            "integer"
        }
        _ => "string",
    };
    row
}

/// Returns the kind of a setting's values. For one that cannot change, it follows from the default.
fn value_kind(setting: &Setting) -> SettingKind {
    let (SettingKind::Fixed | SettingKind::Locked(_) | SettingKind::Only { .. }) = setting.kind
    else {
        return setting.kind;
    };
    let mut units = [Unit::None, Unit::Milliseconds, Unit::Kilobytes].into_iter();
    match units.find(|unit| in_base_unit(setting.default, *unit).is_some()) {
        Some(unit) => SettingKind::Int { min: 0, max: 0, unit },
        None if matches!(setting.default, "on" | "off") => SettingKind::Bool,
        None if setting.default.parse::<f64>().is_ok() => SettingKind::Float,
        None => SettingKind::Text,
    }
}

/// Converts an integer, which may have a suffix such as `min`, to the base unit.
fn in_base_unit(text: &str, unit: Unit) -> Option<i64> {
    let scaled = |(suffix, factor): &(&str, i64)| {
        text.strip_suffix(suffix)?.parse::<i64>().ok()?.checked_mul(*factor)
    };
    text.parse().ok().or_else(|| unit.scales().iter().find_map(scaled))
}

fn context(setting: &Setting) -> &'static str {
    match setting.kind {
        SettingKind::Fixed => "internal",
        SettingKind::Locked(reason) if reason.contains("restarting") => "postmaster",
        SettingKind::Locked(reason) if reason.contains("connection") => "backend",
        SettingKind::Locked(_) => "sighup",
        _ if SUPERUSER_SETTINGS.contains(&setting.name) => "superuser",
        _ => "user",
    }
}
