//! Random statements from templates, in which `{name}` stands for one of several alternatives.

use basalt_sqlgen::rng::SeededRng;

/// The alternatives of each placeholder, which may contain placeholders themselves.
pub type Rules = [(&'static str, &'static [&'static str])];

/// Expands the placeholders of `template`. One with an uppercase name has the same expansion
/// throughout.
///
/// # Panics
/// Panics if a placeholder is not in `rules`.
pub fn expand(template: &str, rules: &Rules, rng: &mut SeededRng) -> String {
    let (mut text, mut chosen) = (template.to_owned(), vec![None; rules.len()]);
    while let (Some(start), Some(end)) = (text.find('{'), text.find('}')) {
        let name = &text[start + 1..end];
        let rule = rules.iter().position(|(known, _)| *known == name);
        let rule = rule.unwrap_or_else(|| panic!("no rule for the placeholder {name}"));
        let mut choice = *rng.pick(rules[rule].1);
        if name.starts_with(char::is_uppercase) {
            choice = *chosen[rule].get_or_insert(choice);
        }
        text.replace_range(start..=end, choice);
    }
    text
}
