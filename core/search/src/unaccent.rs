//! The removal of accents, for the extension `unaccent`.
//!
//! A Latin or Greek letter is replaced by the base of its Unicode decomposition. Letters without a
//! decomposition, ligatures and typographic punctuation are replaced by their usual ASCII spelling.

use basalt_fiber::preemption::Charging;
use unicode_normalization::char::{decompose_canonical, decompose_compatible};

/// Returns the replacement of a character that Unicode does not decompose as wanted.
fn spelling(c: char) -> Option<&'static str> {
    Some(match c {
        'Æ' => "AE",
        'æ' => "ae",
        'Œ' => "OE",
        'œ' => "oe",
        'Þ' => "TH",
        'þ' => "th",
        'ẞ' => "SS",
        'ß' => "ss",
        'Ð' | 'Đ' | 'Ɖ' | 'Ɗ' => "D",
        'ð' | 'đ' | 'ɖ' | 'ɗ' => "d",
        'Ø' => "O",
        'ø' => "o",
        'Ħ' => "H",
        'ħ' => "h",
        'Ɨ' => "I",
        'ı' | 'ɨ' => "i",
        'ĸ' => "q",
        'Ł' | 'Ŀ' => "L",
        'ł' | 'ŀ' => "l",
        'Ŋ' => "N",
        'ŋ' => "n",
        'ŉ' => "'n",
        'Ŧ' => "T",
        'ŧ' => "t",
        'Ɓ' => "B",
        'ƀ' | 'ɓ' => "b",
        'Ɛ' => "E",
        'ɛ' => "e",
        'Ƒ' => "F",
        'ƒ' => "f",
        'Ƙ' => "K",
        'ƙ' => "k",
        'Ё' => "Е",
        'ё' => "е",
        '©' => "(C)",
        '®' => "(R)",
        '«' => "<<",
        '»' => ">>",
        '‹' => "<",
        '›' => ">",
        '¡' => "!",
        '¿' => "?",
        '±' => "+/-",
        '×' => "*",
        '÷' | '⁄' => "/",
        '¼' => "1/4",
        '½' => "1/2",
        '¾' => "3/4",
        '\u{AD}' | '\u{2010}'..='\u{2015}' | '−' => "-",
        '‘' | '’' | '‛' | '′' | 'ʻ' | 'ʼ' => "'",
        '“' | '”' | '‟' => "\"",
        '‚' => ",",
        '„' => ",,",
        '…' => "...",
        '№' => "No",
        '\u{300}'..='\u{362}' | '\u{20DD}'..='\u{20E0}' | '\u{20E2}'..='\u{20E4}' => "",
        _ => return None,
    })
}

/// Returns `text` without accents.
pub fn unaccent(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars().charging(15) {
        if let Some(replacement) = spelling(c) {
            out.push_str(replacement);
            continue;
        }
        let mut parts = Vec::new();
        match c {
            'Ĳ' | 'ĳ' | 'ſ' | 'Ǆ'..='ǌ' | 'Ǳ'..='ǳ' | 'Ⅰ'..='ⅿ' | 'ﬀ'..='ﬆ' | '！'..='～' =>
            {
                decompose_compatible(c, |part| parts.push(part));
            }
            'À'..='ɏ' | 'Ά'..='ώ' | 'Ḁ'..='ῼ' => {
                decompose_canonical(c, |part| parts.push(part))
            }
            _ => {}
        }
        parts.retain(|part| !('\u{300}'..='\u{362}').contains(part));
        let is_plain = |part: &char| part.is_ascii() || matches!(part, 'Α'..='Ω' | 'α'..='ω');
        match !parts.is_empty() && parts.iter().all(is_plain) {
            true => out.extend(parts),
            false => out.push(c),
        }
    }
    out
}
