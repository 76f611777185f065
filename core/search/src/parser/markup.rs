//! The recognition of XML tags and entities.

use std::str::Chars;

use crate::characters::{is_letter_or_digit, is_space};

/// A function that consumes the rest of a token after its first character. It returns `None`, and
/// stops anywhere, if the text is no such token.
pub type Skip = fn(&mut Chars<'_>) -> Option<()>;

fn starts_name(c: char) -> bool {
    c.is_ascii_alphabetic() || matches!(c, ':' | '_')
}

fn continues_name(c: char) -> bool {
    is_letter_or_digit(c) || matches!(c, ':' | '_' | '.' | '-')
}

fn expect(text: &mut Chars<'_>, is_wanted: impl Fn(char) -> bool) -> Option<()> {
    is_wanted(text.next()?).then_some(())
}

/// Skips the rest of `&name;`, `&#10;` or `&#xA;`.
pub fn entity(text: &mut Chars<'_>) -> Option<()> {
    let is_part: fn(char) -> bool = match text.next()? {
        c if starts_name(c) => continues_name,
        '#' => match text.next()? {
            'x' | 'X' => {
                expect(text, |c| c.is_ascii_hexdigit())?;
                |c| c.is_ascii_hexdigit()
            }
            '0'..='9' => |c| c.is_ascii_digit(),
            _ => return None,
        },
        _ => return None,
    };
    (text.find(|c| !is_part(*c))? == ';').then_some(())
}

/// Skips the rest of a tag, comment or declaration.
pub fn tag(text: &mut Chars<'_>) -> Option<()> {
    match text.next()? {
        '!' => {
            return match text.next()? {
                '-' => expect(text, |c| c == '-').and_then(|()| comment(text)),
                'd' | 'D' => attributes(text),
                _ => None,
            };
        }
        '?' => return expect(text, |c| c == 'x').and_then(|()| attributes(text)),
        '/' => expect(text, |c| c.is_ascii_alphabetic())?,
        c if starts_name(c) => {}
        _ => return None,
    }
    match text.find(|c| !continues_name(*c))? {
        '>' => Some(()),
        '/' => expect(text, |c| c == '>'),
        c if is_space(c) => attributes(text),
        _ => None,
    }
}

fn comment(text: &mut Chars<'_>) -> Option<()> {
    let mut hyphens = 0_usize;
    loop {
        hyphens = match text.next()? {
            '>' if hyphens >= 2 => return Some(()),
            '-' => hyphens + 1,
            _ => 0,
        };
    }
}

fn attributes(text: &mut Chars<'_>) -> Option<()> {
    loop {
        match text.next()? {
            '>' => return Some(()),
            quote @ ('\'' | '"') => {
                while text.find(|c| *c == quote || *c == '\\')? != quote {
                    text.next()?;
                }
            }
            c if c.is_ascii_alphanumeric() || is_space(c) || "=-_#/:.&?%~".contains(c) => {}
            _ => return None,
        }
    }
}

/// Returns true if `text` begins with the start tag of a `script` or `style` element, false for the
/// end tag of one, and otherwise `None`.
pub fn script_boundary(text: &str) -> Option<bool> {
    let name = text.strip_prefix("</").or(text.strip_prefix('<'))?;
    let is_named = |wanted: &&str| {
        name.split_at_checked(wanted.len()).is_some_and(|(name, rest)| {
            name.eq_ignore_ascii_case(wanted) && rest.starts_with(|c| c == '>' || is_space(c))
        })
    };
    ["script", "style"].iter().any(is_named).then(|| !text.starts_with("</"))
}
