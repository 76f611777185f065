//! The differences between Basalt and its oracles that are intended, as listed in `accepted.txt`.

/// Returns the reason why the `results` of the oracle and of Basalt may differ for the statement
/// whose text is `source`, or `None` if they may not.
pub fn reason(results: &[String; 2], source: &str) -> Option<&'static str> {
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
        lines.filter_map(|line| line.strip_prefix("    ")).any(matches).then_some(reason)
    })
}
