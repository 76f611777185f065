//! The options of `ts_headline`, which are given as text such as `MaxWords=10, StartSel="<em>"`.

use crate::characters::is_space;
use crate::error::{Error, Result};
use crate::literal::Scanner;

const MARKER_BYTES_MAX: usize = 32_767;

#[derive(Clone, Debug)]
pub struct Options {
    pub(crate) max_words: i64,
    pub(crate) min_words: i64,
    /// The length in bytes up to which a word is too short to end a headline.
    pub(crate) short_word: i64,
    /// The number of fragments to show, or 0 for one excerpt.
    pub(crate) max_fragments: i64,
    pub(crate) highlights_all: bool,
    pub(crate) start: String,
    pub(crate) stop: String,
    pub(crate) delimiter: String,
}

impl Options {
    /// Parses a list of options, which may be empty.
    ///
    /// # Errors
    /// `42601` for invalid syntax, and `22023` or `22P02` for an unknown name or an invalid value.
    pub fn parse(text: &str) -> Result<Options> {
        let mut options = Options {
            max_words: 35,
            min_words: 15,
            short_word: 3,
            max_fragments: 0,
            highlights_all: false,
            start: "<b>".into(),
            stop: "</b>".into(),
            delimiter: " ... ".into(),
        };
        let mut scanner = Scanner::new("options", text);
        loop {
            scanner.take_while(|c| is_space(c) || c == ',');
            if scanner.peek().is_none() {
                return options.checked();
            }
            let invalid = || Error::syntax(format!("invalid parameter list format: \"{text}\""));
            let (name, value) = assignment(&mut scanner).ok_or_else(invalid)?;
            options.set(&name, value)?;
        }
    }

    fn set(&mut self, name: &str, value: String) -> Result<()> {
        let integer = || {
            value.trim().parse::<i32>().map(i64::from).map_err(|_| {
                Error::new("22P02", format!("invalid input syntax for type integer: \"{value}\""))
            })
        };
        match name.to_ascii_lowercase().as_str() {
            "maxwords" => self.max_words = integer()?,
            "minwords" => self.min_words = integer()?,
            "shortword" => self.short_word = integer()?,
            "maxfragments" => self.max_fragments = integer()?,
            "startsel" => self.start = value,
            "stopsel" => self.stop = value,
            "fragmentdelimiter" => self.delimiter = value,
            "highlightall" => {
                let spellings = ["1", "on", "true", "t", "y", "yes"];
                self.highlights_all = spellings.iter().any(|yes| value.eq_ignore_ascii_case(yes));
            }
            _ => {
                let message = format!("unrecognized headline parameter: \"{name}\"");
                return Err(Error::invalid_parameter(message));
            }
        }
        Ok(())
    }

    fn checked(self) -> Result<Options> {
        let counts = [
            (self.min_words >= self.max_words, "MinWords should be less than MaxWords"),
            (self.min_words <= 0, "MinWords should be positive"),
            (self.short_word < 0, "ShortWord should be >= 0"),
            (self.max_fragments < 0, "MaxFragments should be >= 0"),
        ];
        if let Some((_, message)) = counts.iter().find(|(bad, _)| *bad && !self.highlights_all) {
            return Err(Error::invalid_parameter(*message));
        }
        let markers = [
            ("StartSel", &self.start),
            ("StopSel", &self.stop),
            ("FragmentDelimiter", &self.delimiter),
        ];
        match markers.iter().find(|(_, marker)| marker.len() > MARKER_BYTES_MAX) {
            Some((name, _)) => {
                Err(Error::invalid_parameter(format!("value for \"{name}\" is too long")))
            }
            None => Ok(self),
        }
    }
}

/// Reads `name = value`, or returns `None` if that is not next.
fn assignment(scanner: &mut Scanner<'_>) -> Option<(String, String)> {
    let name = word(scanner, '=')?;
    scanner.skip_spaces();
    scanner.accept('=').then(|| scanner.skip_spaces())?;
    if scanner.rest.starts_with("E'") {
        scanner.advance();
    }
    Some((name, word(scanner, ',')?))
}

/// Reads a quoted string, or a word that ends before white space or `delimiter`.
fn word(scanner: &mut Scanner<'_>, delimiter: char) -> Option<String> {
    let first = scanner.advance()?;
    if !matches!(first, '"' | '\'') {
        return Some(format!("{first}{}", scanner.take_while(|c| !is_space(c) && c != delimiter)));
    }
    let mut text = String::new();
    loop {
        match scanner.advance()? {
            c if c == first && !scanner.accept(first) => return Some(text),
            '\\' if first == '\'' && scanner.accept('\\') => text.push('\\'),
            c => text.push(c),
        }
    }
}
