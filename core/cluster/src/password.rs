//! The password policy, configured by the cluster's `auth_password_*` parameters.

use basalt_base::{SqlError, SqlResult, SqlState};

use super::ring::RingState;
use crate::parameters::{
    PASSWORD_DIGITS, PASSWORD_LENGTH_MIN, PASSWORD_LOWERCASE, PASSWORD_SPECIALCHARS,
    PASSWORD_UPPERCASE,
};

/// The characters that satisfy `auth_password_enforce_specialchars`.
const SPECIAL_CHARACTERS: &str = "&|?!$@";

/// A character class: the parameter that requires it, its description and its predicate.
type CharacterClass = (&'static str, &'static str, fn(char) -> bool);

/// Checks a new password against the policy. Fails with 22023 if it is too short or lacks a
/// required character class. The check runs before the verifier is derived, because the ring never
/// sees the plaintext.
pub fn check_password(ring: &RingState, password: &str) -> SqlResult<()> {
    let min_length = usize::try_from(ring.config_number(PASSWORD_LENGTH_MIN)).unwrap_or(usize::MAX);
    if password.chars().count() < min_length {
        return Err(policy_violation(format!("at least {min_length} characters")));
    }
    let classes: [CharacterClass; 4] = [
        (PASSWORD_UPPERCASE, "an upper-case letter", char::is_uppercase),
        (PASSWORD_LOWERCASE, "a lower-case letter", char::is_lowercase),
        (PASSWORD_DIGITS, "a digit", |c| c.is_ascii_digit()),
        (PASSWORD_SPECIALCHARS, "one of & | ? ! $ @", |c| SPECIAL_CHARACTERS.contains(c)),
    ];
    for (parameter, description, is_in_class) in classes {
        if ring.config_bool(parameter) && !password.chars().any(is_in_class) {
            return Err(policy_violation(description.to_owned()));
        }
    }
    Ok(())
}

fn policy_violation(requirement: String) -> SqlError {
    SqlError::new(
        SqlState::InvalidParameterValue,
        format!("invalid password: must contain {requirement}"),
    )
    .with_hint("Use ALTER SYSTEM SET auth_password_… to change the password policy.")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring_entry::RingEntry;
    use crate::testing::{apply, cluster};

    #[test]
    fn password_policy_follows_parameters() {
        let mut state = cluster(1, "");
        let violation = |state: &RingState, password: &str| {
            check_password(state, password).err().map(|e| e.message)
        };
        let set = |key: &str, value: &str| RingEntry::SetConfig {
            key: key.into(),
            tier: String::new(),
            value: Some(value.into()),
        };
        assert_eq!(violation(&state, "secret_word"), None);
        for class in [PASSWORD_UPPERCASE, PASSWORD_LOWERCASE, PASSWORD_DIGITS] {
            apply(&mut state, set(class, "on")).unwrap();
        }
        assert_eq!(violation(&state, "T0psecret"), None);
        for (password, missing) in [
            ("T0p", "at least 8 characters"),
            ("t0psecret", "an upper-case letter"),
            ("T0PSECRET", "a lower-case letter"),
            ("Topsecret", "a digit"),
        ] {
            let message = format!("invalid password: must contain {missing}");
            assert_eq!(violation(&state, password), Some(message));
        }
        apply(&mut state, set(PASSWORD_SPECIALCHARS, "on")).unwrap();
        assert!(violation(&state, "T0psecret").is_some());
        assert_eq!(violation(&state, "T0psecret!"), None);
    }
}
