//! Double Metaphone, which gives a name a code for its usual pronunciation and one for an
//! alternative.
//!
//! Source: L. Philips, "The Double Metaphone Search Algorithm", 2000.

use basalt_fiber::preemption::charge;

const CODE_LENGTH: usize = 4;
const VOWELS: &str = "A|E|I|O|U|Y";

/// The primary and the alternative code of some letters, and the number of these letters.
type Sound = (&'static str, &'static str, usize);

fn same(code: &'static str, letters: usize) -> Sound {
    (code, code, letters)
}

/// A position in an uppercase word.
struct Cursor<'w> {
    /// The word, followed by a space.
    word: &'w [u8],
    at: usize,
    is_slavic_or_germanic: bool,
}

/// Returns the primary and the alternative code of `text`.
pub(super) fn codes(text: &str) -> [String; 2] {
    charge(text.len());
    let word = text.to_ascii_uppercase() + " ";
    let is_slavic_or_germanic = word.contains(['W', 'K']) || word.contains("CZ");
    let mut cursor = Cursor { word: word.as_bytes(), at: 0, is_slavic_or_germanic };
    cursor.at = usize::from(cursor.starts("GN|KN|PN|WR|PS"));
    let mut codes = [String::new(), String::new()];
    while cursor.at < text.len() && codes.iter().any(|code| code.len() < CODE_LENGTH) {
        charge(100);
        let (primary, alternative, letters) = cursor.sound();
        for (code, sound) in codes.iter_mut().zip([primary, alternative]) {
            code.push_str(sound);
            code.truncate(CODE_LENGTH);
        }
        cursor.at += letters;
    }
    codes
}

impl Cursor<'_> {
    /// Returns whether one of `choices`, which are separated by bars, starts `offset` letters after
    /// the position.
    fn has(&self, offset: isize, choices: &str) -> bool {
        let rest = self.at.checked_add_signed(offset).and_then(|at| self.word.get(at..));
        rest.is_some_and(|rest| {
            choices.split('|').any(|choice| rest.starts_with(choice.as_bytes()))
        })
    }

    fn starts(&self, choices: &str) -> bool {
        self.has(-self.at.cast_signed(), choices)
    }

    /// Returns the number of letters after the current one.
    fn remaining(&self) -> usize {
        self.word.len() - 2 - self.at
    }

    /// Returns 2 if one of `choices` follows the current letter, and otherwise 1.
    fn with(&self, choices: &str) -> usize {
        1 + usize::from(self.has(1, choices))
    }

    fn is_germanic(&self) -> bool {
        self.starts("VAN |VON |SCH")
    }

    fn sound(&self) -> Sound {
        let (is_first, is_last) = (self.at == 0, self.remaining() == 0);
        match self.word[self.at] {
            _ if is_first && self.has(0, VOWELS) => same("A", 1),
            b'B' => same("P", self.with("B")),
            b'C' if self.has(0, "CH") => self.ch(),
            b'C' => self.c(),
            b'D' if self.has(0, "DGI|DGE|DGY") => same("J", 3),
            b'D' if self.has(0, "DG") => same("TK", 2),
            b'D' => same("T", self.with("T|D")),
            b'F' => same("F", self.with("F")),
            b'G' if self.has(0, "GH") => same(self.gh(), 2),
            b'G' => self.g(),
            b'H' if (is_first || self.has(-1, VOWELS)) && self.has(1, VOWELS) => same("H", 2),
            b'J' => self.j(),
            b'K' => same("K", self.with("K")),
            b'L' if self.is_spanish_ll() => ("L", "", 2),
            b'L' => same("L", self.with("L")),
            b'M' if self.has(-1, "UMB") && (self.remaining() == 1 || self.has(2, "ER")) => {
                same("M", 2)
            }
            b'M' => same("M", self.with("M")),
            b'N' => same("N", self.with("N")),
            b'P' if self.has(0, "PH") => same("F", 2),
            b'P' => same("P", self.with("P|B")),
            b'Q' => same("K", self.with("Q")),
            b'R' if is_last
                && !self.is_slavic_or_germanic
                && self.has(-2, "IE")
                && !self.has(-4, "ME|MA") =>
            {
                ("", "R", 1)
            }
            b'R' => same("R", self.with("R")),
            b'S' => self.s(),
            b'T' if self.has(0, "TION|TIA|TCH") => same("X", 3),
            b'T' if self.has(0, "TH|TTH") => {
                (if self.has(2, "OM|AM") || self.is_germanic() { "T" } else { "0" }, "T", 2)
            }
            b'T' => same("T", self.with("T|D")),
            b'V' => same("F", self.with("V")),
            b'W' => self.w(),
            b'X' if is_first => same("S", 1),
            b'X' if is_last && self.has(-2, "AU|OU") => same("", 1),
            b'X' => same("KS", self.with("C|X")),
            b'Z' if self.has(0, "ZH") => same("J", 2),
            b'Z' if self.has(1, "ZO|ZI|ZA")
                || self.is_slavic_or_germanic && !is_first && !self.has(-1, "T") =>
            {
                ("S", "TS", self.with("Z"))
            }
            b'Z' => same("S", self.with("Z")),
            // PostgreSQL takes these bytes for the letters Ç and Ñ of Latin-1 in any encoding.
            0xc7 => same("S", 1),
            0xd1 => same("N", 1),
            _ => same("", 1),
        }
    }

    fn ch(&self) -> Sound {
        let is_first = self.at == 0;
        let is_german_ach = self.at > 1
            && !self.has(-2, VOWELS)
            && self.has(-1, "ACH")
            && (!self.has(2, "I|E") || self.has(-2, "BACHER|MACHER"));
        let is_greek = is_first && self.has(2, "ARAC|ARIS|OR|YM|IA|EM") && !self.starts("CHORE");
        let is_hard = self.is_germanic()
            || self.has(-2, "ORCHES|ARCHIT|ORCHID")
            || self.has(2, "T|S")
            || (is_first || self.has(-1, "A|O|U|E")) && self.has(2, "L|R|N|M|B|H|F|V|W| ");
        match () {
            _ if is_german_ach || self.has(0, "CHIA") => same("K", 2),
            _ if !is_first && self.has(0, "CHAE") => ("K", "X", 2),
            _ if is_greek || is_hard || self.starts("MC") => same("K", 2),
            _ => ("X", if is_first { "X" } else { "K" }, 2),
        }
    }

    fn c(&self) -> Sound {
        let is_double = self.has(0, "CC") && !(self.at == 1 && self.starts("M"));
        match () {
            _ if self.at == 0 && self.has(0, "CAESAR") => same("S", 2),
            _ if self.has(0, "CZ") && !self.has(-2, "WICZ") => ("S", "X", 2),
            _ if self.has(0, "CCIA") => same("X", 3),
            _ if is_double && self.has(2, "I|E|H") && !self.has(2, "HU") => {
                let is_english = self.at == 1 && self.starts("A") || self.has(-1, "UCCEE|UCCES");
                same(if is_english { "KS" } else { "X" }, 3)
            }
            _ if is_double || self.has(1, "K|G|Q") => same("K", 2),
            _ if self.has(1, "IO|IE|IA") => ("S", "X", 2),
            _ if self.has(1, "I|E|Y") => same("S", 2),
            _ if self.has(1, " C| Q| G") => same("K", 3),
            _ => same("K", if self.has(1, "CE|CI") { 1 } else { self.with("C") }),
        }
    }

    fn gh(&self) -> &'static str {
        match () {
            _ if self.at == 0 && self.has(2, "I") => "J",
            _ if !self.has(-1, VOWELS) => "K",
            _ if self.has(-2, "B|H|D") || self.has(-3, "B|H|D") || self.has(-4, "B|H") => "",
            _ if self.has(-1, "U") && self.has(-3, "C|G|L|R|T") => "F",
            _ if self.has(-1, "I") => "",
            _ => "K",
        }
    }

    fn g(&self) -> Sound {
        let is_romance = !self.is_slavic_or_germanic;
        let is_ger = self.has(1, "ER|Y")
            && !self.starts("DANGER|RANGER|MANGER")
            && !self.has(-1, "E|I|RGY|OGY");
        let is_soft = self.has(1, "E|I|Y") || self.has(-1, "AGGI|OGGI");
        match () {
            _ if self.has(1, "N") && is_romance && self.at == 1 && self.starts(VOWELS) => {
                ("KN", "N", 2)
            }
            _ if self.has(1, "N") => {
                (if is_romance && !self.has(2, "EY") { "N" } else { "KN" }, "KN", 2)
            }
            _ if self.has(1, "LI") && is_romance => ("KL", "L", 2),
            _ if is_ger || self.at == 0 && self.has(1, "Y|ES|EP|EB|EL|EY|IB|IL|IN|IE|EI|ER") => {
                ("K", "J", 2)
            }
            _ if is_soft && (self.is_germanic() || self.has(1, "ET")) => same("K", 2),
            _ if is_soft => ("J", if self.has(1, "IER ") { "J" } else { "K" }, 2),
            _ => same("K", self.with("G")),
        }
    }

    fn j(&self) -> Sound {
        let letters = self.with("J");
        match () {
            _ if self.starts("SAN ") || self.at == 0 && self.has(0, "JOSE ") => same("H", 1),
            _ if self.has(0, "JOSE") => ("J", "H", 1),
            _ if self.at == 0 => ("J", "A", letters),
            _ if self.has(-1, VOWELS) && !self.is_slavic_or_germanic && self.has(1, "A|O") => {
                ("J", "H", 1)
            }
            _ if self.remaining() == 0 => ("J", "", 1),
            _ if self.has(1, "L|T|K|S|N|M|B|Z") || self.has(-1, "S|K|L") => same("", letters),
            _ => same("J", letters),
        }
    }

    fn is_spanish_ll(&self) -> bool {
        let ends = |ending: &str| self.word.ends_with(ending.as_bytes());
        self.remaining() == 2 && self.has(-1, "ILLO|ILLA|ALLE")
            || self.has(-1, "ALLE") && ["AS ", "OS ", "A ", "O "].into_iter().any(ends)
    }

    fn s(&self) -> Sound {
        let is_first = self.at == 0;
        match () {
            _ if self.has(-1, "ISL|YSL") => same("", 1),
            _ if is_first && self.has(0, "SUGAR") => ("X", "S", 1),
            _ if self.has(1, "HEIM|HOEK|HOLM|HOLZ") => same("S", 2),
            _ if self.has(1, "H") => same("X", 2),
            _ if self.has(1, "IO|IA") => {
                ("S", if self.is_slavic_or_germanic { "S" } else { "X" }, 3)
            }
            _ if is_first && self.has(1, "M|N|L|W") || self.has(1, "Z") => {
                ("S", "X", self.with("Z"))
            }
            _ if self.has(1, "CHER|CHEN") => ("X", "SK", 3),
            _ if self.has(1, "CHOO|CHUY|CHED|CHEM") => same("SK", 3),
            _ if self.has(1, "CH") && is_first && !self.has(3, VOWELS) && !self.has(3, "W") => {
                ("X", "S", 3)
            }
            _ if self.has(1, "CH") => same("X", 3),
            _ if self.has(1, "CI|CE|CY") => same("S", 3),
            _ if self.has(1, "C") => same("SK", 3),
            _ if self.remaining() == 0 && self.has(-2, "AI|OI") => ("", "S", 1),
            _ => same("S", self.with("S")),
        }
    }

    fn w(&self) -> Sound {
        let is_first = self.at == 0;
        let is_polish = self.has(-1, "EWSKI|EWSKY|OWSKI|OWSKY");
        match () {
            _ if self.has(1, "R") => same("R", 2),
            _ if is_first && self.has(1, "ICZ|ITZ") => ("ATS", "FFX", 4),
            _ if is_first && self.has(1, VOWELS) => ("A", "F", 1),
            _ if is_first && self.has(1, "H") => same("A", 1),
            _ if is_polish
                || self.starts("SCH")
                || self.remaining() == 0 && self.has(-1, VOWELS) =>
            {
                ("", "F", 1)
            }
            _ if self.has(1, "ICZ|ITZ") => ("TS", "FX", 4),
            _ => same("", 1),
        }
    }
}
