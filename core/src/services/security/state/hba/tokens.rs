//! The lexical structure of a rule file: lines, fields, comma-separated lists and quoting.

/// A word without its quotes.
#[derive(Default)]
pub struct Token {
    pub(in crate::services::security) text: String,
    /// Whether it began with a quote, which makes a keyword an ordinary name.
    pub(super) is_quoted: bool,
}

impl Token {
    /// Returns the text, or `None` if it is quoted.
    pub fn unquoted(&self) -> Option<&str> {
        (!self.is_quoted).then_some(&self.text)
    }
}

/// Returns each line of `text` with its number, from 1. A line that ends with a backslash includes
/// the next one, even in a comment or between quotes.
pub fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let (mut lines, mut is_continued) = (Vec::<(usize, String)>::new(), false);
    for (number, line) in (1..).zip(text.lines()) {
        let content = line.strip_suffix('\\').unwrap_or(line);
        match lines.last_mut().filter(|_| is_continued) {
            Some((_, start)) => start.push_str(content),
            None => lines.push((number, content.to_owned())),
        }
        is_continued = content.len() < line.len();
    }
    lines
}

/// Splits `line` into fields, each a list of at least one token.
///
/// # Errors
/// Fails on an unterminated quote, and on an invisible character outside quotes, which would make a
/// name differ from the one that the file appears to have.
pub fn fields(line: &str) -> Result<Vec<Vec<Token>>, String> {
    let mut fields: Vec<Vec<Token>> = Vec::new();
    let (mut token, mut in_quotes, mut continues_list) = (None::<Token>, false, false);
    let mut characters = line.chars().chain([' ']).peekable();
    while let Some(character) = characters.next() {
        match character {
            '"' if in_quotes && characters.next_if_eq(&'"').is_some() => {
                token.get_or_insert_default().text.push('"');
            }
            '"' => {
                token.get_or_insert(Token { text: String::new(), is_quoted: true });
                in_quotes = !in_quotes;
            }
            ' ' | '\t' | '\r' | ',' | '#' if !in_quotes => {
                if let Some(token) = token.take() {
                    match fields.last_mut().filter(|_| continues_list) {
                        Some(list) => list.push(token),
                        None => fields.push(vec![token]),
                    }
                    continues_list = character == ',';
                }
                if character == '#' {
                    break;
                }
            }
            _ if !in_quotes && (character.is_control() || character.is_whitespace()) => {
                return Err(format!("invalid character U+{:04X}", u32::from(character)));
            }
            _ => token.get_or_insert_default().text.push(character),
        }
    }
    if in_quotes {
        return Err("unterminated quoted string".to_owned());
    }
    Ok(fields)
}
