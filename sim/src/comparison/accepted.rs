//! The differences between Basalt and its oracles that are intended, as listed in `accepted.txt`.

/// A fact that PostgreSQL must confirm, because the replies alone would also fit a bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Evidence {
    /// `valid-keys`: without checks after each row, the statement gives Basalt's reply and leaves
    /// all keys and exclusions of its table valid.
    ValidKeys,
    /// `other-rows`: the rows that the second client has written, or locked in addition, are
    /// neither changed nor explicitly locked by the first.
    OtherRows,
}

/// An entry of `accepted.txt`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Excuse {
    pub reason: &'static str,
    pub evidence: Option<Evidence>,
}

/// Returns the entry by which the `results` of the oracle and of Basalt may differ for the
/// statement whose text is `source`, or `None` if they may not.
pub fn excuse(results: &[String; 2], source: &str) -> Option<Excuse> {
    // Nothing excuses an internal error or a crash.
    if results[1].starts_with("XX") || results[1].starts_with("no reply") {
        return None;
    }
    let matches = |rule: &str| {
        let texts = [results[0].as_str(), results[1].as_str(), source];
        let mut patterns = rule.splitn(3, '|').zip(texts);
        patterns.all(|(pattern, text)| pattern.split('*').all(|part| text.contains(part.trim())))
    };
    include_str!("accepted.txt").split("\n\n").skip(1).find_map(|entry| {
        let mut lines = entry.lines();
        let reason = lines.next()?;
        let needed = lines.clone().find_map(|line| line.strip_prefix("evidence: "));
        let evidence = needed.map(|name| match name {
            "valid-keys" => Evidence::ValidKeys,
            "other-rows" => Evidence::OtherRows,
            _ => panic!("accepted.txt names the unknown evidence {name}"),
        });
        let is_match = lines.filter_map(|line| line.strip_prefix("    ")).any(matches);
        is_match.then_some(Excuse { reason, evidence })
    })
}
