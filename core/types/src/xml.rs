//! The type `xml`, whose values are stored as text.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::charge;
use quick_xml::Reader;
use quick_xml::events::{BytesStart, Event};

/// The entities that need no declaration.
const PREDEFINED_ENTITIES: [&str; 5] = ["amp", "apos", "gt", "lt", "quot"];
/// The evaluation steps for reading one tag, attribute or piece of text.
const EVENT_STEPS: usize = 30;

/// Fails with `2200N` unless `text` is well-formed XML content, which may have several root
/// elements or none. A document type declaration is not interpreted, so any entity may follow one.
pub fn check(text: &str) -> SqlResult<()> {
    check_events(text).map_err(|detail| {
        SqlError::new(SqlState::InvalidXmlContent, "invalid XML content").with_detail(detail)
    })
}

fn check_events(text: &str) -> Result<(), String> {
    if text.bytes().any(|byte| byte < b' ' && !matches!(byte, b'\t' | b'\n' | b'\r')) {
        return Err("A control character is not allowed.".to_owned());
    }
    let (mut reader, mut depth, mut has_declarations) = (Reader::from_str(text), 0usize, false);
    reader.config_mut().check_comments = true;
    loop {
        charge(EVENT_STEPS);
        match reader.read_event().map_err(describe)? {
            Event::Start(tag) => {
                check_tag(&tag)?;
                depth += 1;
            }
            Event::Empty(tag) => check_tag(&tag)?,
            // The reader has matched the tag with its start.
            Event::End(_) => depth = depth.saturating_sub(1),
            Event::PI(instruction) => check_name(instruction.target())?,
            Event::Text(text) if text.contains("]]>") => {
                return Err("The sequence \"]]>\" is not allowed in text.".to_owned());
            }
            Event::DocType(_) => has_declarations = true,
            Event::GeneralRef(entity) => {
                let character = entity.resolve_char_ref().map_err(describe)?;
                let is_predefined = PREDEFINED_ENTITIES.contains(&&*entity);
                if character.is_none() && !is_predefined && !has_declarations {
                    return Err("An entity is not defined.".to_owned());
                }
            }
            Event::Eof if depth == 0 => return Ok(()),
            Event::Eof => return Err("An element has no end tag.".to_owned()),
            _ => {}
        }
    }
}

/// Returns the cause of `error`, whose own message names only a category.
fn describe(error: quick_xml::Error) -> String {
    std::error::Error::source(&error).unwrap_or(&error).to_string()
}

fn check_tag(tag: &BytesStart<'_>) -> Result<(), String> {
    check_name(tag.name().into_inner())?;
    for (earlier, attribute) in tag.attributes().enumerate() {
        // Each attribute is compared with the earlier ones.
        charge(EVENT_STEPS + earlier);
        let attribute = attribute.map_err(|error| error.to_string())?;
        check_name(attribute.key.into_inner())?;
        let mut references = attribute.value.split('&').skip(1);
        if attribute.value.contains('<') || references.any(|rest| !rest.contains(';')) {
            return Err("An attribute value has an unescaped \"<\" or \"&\".".to_owned());
        }
    }
    Ok(())
}

/// Checks the ASCII characters of the name of an element, an attribute or an instruction.
fn check_name(name: &str) -> Result<(), String> {
    let name = name.as_bytes();
    let may_start = |byte: &u8| byte.is_ascii_alphabetic() || matches!(byte, b'_' | b':' | 0x80..);
    let may_follow = |byte: &u8| may_start(byte) || matches!(byte, b'0'..=b'9' | b'-' | b'.');
    if name.first().is_some_and(may_start) && name.iter().all(may_follow) {
        Ok(())
    } else {
        Err("A name is invalid.".to_owned())
    }
}
