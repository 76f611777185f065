use basalt_types::Datum;
use proptest::prelude::*;

use super::*;

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern, Flags::default()).unwrap()
}

fn is_match(regex: &Regex, text: &str) -> bool {
    regex.is_match(text, &StepBudget::default()).unwrap()
}

fn match_result(text: &str, pattern: &str) -> String {
    match Regex::new(pattern, Flags::default()) {
        Ok(regex) => is_match(&regex, text).to_string(),
        Err(error) => error.message.replace("invalid regular expression: ", "! "),
    }
}

/// Checks that `text ~ pattern` gives the same results as in PostgreSQL 15.
#[test]
fn patterns() {
    for (text, pattern, expected) in [
        ("orders", "^(orders)$", "true"),
        ("orders2", "^(orders)$", "false"),
        ("abc", "", "true"),
        ("", "^$", "true"),
        ("aaaa", "^a{1,3}$", "false"),
        ("ac", "^a(b|)c$", "true"),
        ("a]b", "^a[]]b$", "true"),
        ("m", "[x-zk-nc-l]", "true"),
        ("7", "[[:digit:]\\d\\D]", "true"),
        ("a-b", "^a[x-]b$", "true"),
        ("é1_", "^\\w+$", "true"),
        ("²", "\\w", "false"),
        ("٣", "\\d", "false"),
        ("\u{a0}", "\\s", "false"),
        ("\u{2003}", "\\s", "true"),
        ("foo bar", "\\mbar\\M", "true"),
        ("foobar", "\\ybar", "false"),
        ("foo bär", "[[:<:]]bär[[:>:]]", "true"),
        ("foobär", "\\ybär", "false"),
        ("a{b", "a{b", "true"),
        ("a{,3}", "^a{,3}$", "true"),
        ("ABC", "(?i)abc", "true"),
        ("ſ", "(?i)s", "false"),
        ("a.b", "***=a.b", "true"),
        ("axb", "***=a.b", "false"),
        ("a\nb", "a$", "false"),
        ("a\nb", "(?n)a$", "true"),
        ("a\nb", "(?w)a.b", "true"),
        ("a\nb", "(?p)a.b", "false"),
        ("a b", "(?x)a \\s b # c", "true"),
        ("ab", "a(?#comment)b", "true"),
        ("A", "\\x41", "true"),
        ("A", "\\u0041", "true"),
        ("\u{1}2", "^\\0012$", "true"),
        ("a", "(", "! parentheses () not balanced"),
        ("a", "a)", "! parentheses () not balanced"),
        ("a", "[a", "! brackets [] not balanced"),
        ("a", "*a", "! quantifier operand invalid"),
        ("a", "^*", "! quantifier operand invalid"),
        ("a", "a**", "! quantifier operand invalid"),
        ("a", "a{2,1}", "! invalid repetition count(s)"),
        ("a", "a{300}", "! invalid repetition count(s)"),
        ("a", "a{1", "! braces {} not balanced"),
        ("a", "[z-a]", "! invalid character range"),
        ("a", "[[:foo:]]", "! invalid character class"),
        ("a", "a\\", "! invalid escape \\ sequence"),
        ("a", "\\q", "! invalid escape \\ sequence"),
        ("a", "(a)\\1", "false"),
        ("aA", "(?i)(a)\\1", "true"),
        ("äbäb", "^(.b)\\1$", "true"),
        ("a", "(a)\\2", "! invalid backreference number"),
        ("a", "(a\\1)", "! invalid backreference number"),
        ("a", "(a)(?=\\1)", "! invalid backreference number"),
        ("a", "(a)[\\1]", "! invalid escape \\ sequence"),
        ("ab", "a(?=b)", "true"),
        ("ac", "a(?=b)", "false"),
        ("ac", "a(?!b)", "true"),
        ("xäb", "(?<=ä)b", "true"),
        ("xäb", "(?<!ä)b", "false"),
        ("Abc123xyz", "^(?=.*[a-z])(?=.*[A-Z])(?=.*\\d).{8,}$", "true"),
        ("abc123xyz", "^(?=.*[a-z])(?=.*[A-Z])(?=.*\\d).{8,}$", "false"),
        ("abc", "a(?=b(?!d))bc", "true"),
        ("abd", "a(?=b(?!d))bd", "false"),
        ("a", "a(?=b)*", "! quantifier operand invalid"),
        ("a", "a(?=b", "! parentheses () not balanced"),
        (
            "a",
            "(?=a)(?=a)(?=a)(?=a)(?=a)(?=a)(?=a)",
            "more than 6 lookarounds in a regular expression is not supported",
        ),
    ] {
        assert_eq!(match_result(text, pattern), expected, "{text} ~ {pattern}");
    }
    let flags = Flags { case_insensitive: true, ..Flags::default() };
    assert!(is_match(&Regex::new("ÄB\\D", flags).unwrap(), "xäbx"));
}

/// Describes the first match as its start and end positions (from 1) and its captures, or `-` if
/// there is none.
fn describe_first_match(text: &str, pattern: &str) -> String {
    let regex = match Regex::new(pattern, Flags::default()) {
        Ok(regex) => regex,
        Err(error) => return format!("! {}", error.message),
    };
    let budget = StepBudget::default();
    let matches = regex.matches(text).unwrap();
    let Some(span) = matches.next(0, &budget).unwrap() else { return "-".to_owned() };
    let mut groups = matches.groups(&span, &budget).unwrap();
    if groups.is_empty() {
        groups.push(Some(span.clone()));
    }
    let groups = groups.into_iter().map(|g| g.map_or(Datum::Null, |g| Datum::text(&text[g])));
    let groups = Datum::Array(groups.collect());
    let shown = basalt_types::text_format::to_string(basalt_types::SqlType::TextArray, &groups);
    format!("{} {} {shown}", span.start + 1, span.end + 1)
}

/// Checks match positions and captures against a golden file of randomly generated patterns, whose
/// expected results come from PostgreSQL 15's `regexp_instr` and `regexp_match`.
#[test]
fn matches_and_captures_agree_with_postgresql() {
    let script = include_str!("../golden/regex.txt");
    let mut mismatches = Vec::new();
    for line in script.lines().filter(|line| !line.starts_with("# ")) {
        let [pattern, text, expected] = line.split('\t').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        let got = describe_first_match(text, pattern);
        if got != expected {
            mismatches
                .push(format!("{pattern}  on  {text:?}\n  expected {expected}\n  got      {got}"));
        }
    }
    assert!(mismatches.is_empty(), "{} lines differ:\n{}", mismatches.len(), mismatches.join("\n"));
}

#[test]
fn hard_patterns_stay_cheap() {
    let text = "a".repeat(2_000);
    assert!(!is_match(&regex("^(a*)*(a*)*b$"), &text));
    let complex = "invalid regular expression: regular expression is too complex";
    for pattern in [
        "((a{255}){255}){255}",
        &"(".repeat(10_000),
        &"a".repeat(20_001),
        &format!("[{}]", "a".repeat(20_001)),
        &format!("a{{{}1}}", "0".repeat(1 << 20)),
    ] {
        let result = Regex::new(pattern, Flags::default())
            .and_then(|regex| regex.is_match("a", &StepBudget::default()));
        let error = result.unwrap_err();
        assert_eq!((error.state.code(), error.message.as_str()), ("2201B", complex));
    }
    assert!(is_match(&regex("((((((){255}){255}){255}){255}){8})"), "a"));
    assert!(is_match(&regex(r"^\w{1,64}@\w{1,64}$"), "jörg@example"));
}

#[test]
fn steps_are_bounded() {
    let text = format!("é{}", "a".repeat(1_000));
    // A word boundary next to a non-ASCII character makes the DFA give up.
    let regex = regex("\\y((a?){250}){4}b");
    let steps = |limit: u64| {
        let budget = StepBudget::new(limit);
        regex.is_match(&text, &budget).map(|_| budget.spent())
    };
    let needed = steps(u64::MAX).unwrap();
    assert!(needed > 1_000, "{needed}");
    assert_eq!(steps(needed).unwrap(), needed);
    assert_eq!(steps(needed - 1).unwrap_err().state.code(), "54000");
}

#[test]
fn backtracking_is_bounded() {
    let regex = regex("^(a*)(a*)(a*)(a*)b\\1\\2\\3\\4$");
    let text = format!("{}b{}", "a".repeat(200), "a".repeat(201));
    assert_eq!(
        regex.is_match(&text, &StepBudget::new(1_000_000)).unwrap_err().state.code(),
        "54000"
    );
}

#[test]
fn a_statement_compiles_a_pattern_once() {
    let patterns = RegexCache::default();
    let first = patterns.get("a+", Flags::default()).unwrap();
    assert!(Rc::ptr_eq(&first, &patterns.get("a+", Flags::default()).unwrap()));
    for k in 0..CACHE_ENTRIES_MAX {
        patterns.get(&k.to_string(), Flags::default()).unwrap();
    }
    assert!(!Rc::ptr_eq(&first, &patterns.get("a+", Flags::default()).unwrap()));
}

proptest! {
    /// Checks that the ASCII and Unicode matchers give the same results. The test replaces `a` with
    /// `é` to select the Unicode matcher.
    #[test]
    fn ascii_and_unicode_matchers_agree(
        text in "[ab ]{0,8}",
        pattern in "([ab.]|\\([ab|]{1,3}\\)|a[*+?]|\\\\y|b\\{1,2\\}|\\(a\\|ab\\)\\*){0,4}",
    ) {
        let accented = |s: &str| s.replace('a', "é");
        let ascii = regex(&pattern);
        let unicode = regex(&accented(&pattern));
        let budget = StepBudget::default();
        let first_match = |regex: &Regex, text: &str| {
            let matches = regex.matches(text).unwrap();
            matches.next(0, &budget).unwrap().map(|span| {
                let groups = matches.groups(&span, &budget).unwrap();
                let shown = |span: Span| text[span].replace('é', "a");
                (shown(span), groups.into_iter().map(|g| g.map(shown)).collect::<Vec<_>>())
            })
        };
        prop_assert_eq!(first_match(&ascii, &text), first_match(&unicode, &accented(&text)));
        prop_assert_eq!(is_match(&ascii, &text), first_match(&ascii, &text).is_some());
    }

    #[test]
    fn no_pattern_panics(text in ".{0,8}", pattern in "[ab(){}|*+?\\\\\\[\\]^$:,0-9-]{0,12}") {
        if let Ok(regex) = Regex::new(&pattern, Flags::default()) {
            let budget = StepBudget::default();
            let matches = regex.matches(&text).unwrap();
            if let Some(span) = matches.next(0, &budget).unwrap() {
                matches.groups(&span, &budget).unwrap();
            }
        }
    }
}
