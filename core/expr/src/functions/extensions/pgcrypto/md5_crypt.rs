//! The MD5-based password hashes of FreeBSD, which start with `$1$`.

use basalt_base::SqlResult;
use md5::{Digest, Md5};

use crate::step_budget::StepBudget;

pub(super) const PREFIX: &str = "$1$";
const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
const ROUNDS: usize = 1_000;
const SALT_CHARACTERS_MAX: usize = 8;

/// Returns a salt, with its prefix, that is made from `random` bytes.
pub(super) fn format_salt(random: &[u8]) -> String {
    let characters = random.iter().map(|byte| char::from(ALPHABET[usize::from(byte % 64)]));
    PREFIX.chars().chain(characters.take(SALT_CHARACTERS_MAX)).collect()
}

/// Returns the hash of `password` for the `setting` that follows [`PREFIX`] in a salt or a hash.
pub(super) fn hash(password: &[u8], setting: &str, budget: &StepBudget) -> SqlResult<String> {
    let salt: String =
        setting.chars().take_while(|c| *c != '$').take(SALT_CHARACTERS_MAX).collect();
    let digest = |parts: &[&[u8]]| -> SqlResult<Vec<u8>> {
        let mut hasher = Md5::new();
        for chunk in parts.iter().flat_map(|part| part.chunks(1_024)) {
            budget.charge(20 + 2 * chunk.len() as u64)?;
            hasher.update(chunk);
        }
        Ok(hasher.finalize().to_vec())
    };
    let alternate = digest(&[password, salt.as_bytes(), password])?;
    let mut tail: Vec<u8> = alternate.into_iter().cycle().take(password.len()).collect();
    let mut length = password.len();
    while length > 0 {
        tail.push(if length & 1 == 1 { 0 } else { password[0] });
        length >>= 1;
    }
    let mut state = digest(&[password, PREFIX.as_bytes(), salt.as_bytes(), &tail[..]])?;
    let none: &[u8] = &[];
    for round in 0..ROUNDS {
        let (first, last) =
            if round & 1 == 1 { (password, &state[..]) } else { (&state[..], password) };
        let salt = if round.is_multiple_of(3) { none } else { salt.as_bytes() };
        state =
            digest(&[first, salt, if round.is_multiple_of(7) { none } else { password }, last])?;
    }
    let mut text = format!("{PREFIX}{salt}$");
    let groups: [&[usize]; 6] =
        [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];
    for group in groups {
        let bits = group.iter().fold(0_usize, |bits, at| (bits << 8) | usize::from(state[*at]));
        text.extend((0..=group.len()).map(|at| char::from(ALPHABET[(bits >> (6 * at)) & 63])));
    }
    Ok(text)
}
