//! The type `xml`, whose values are stored as text.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::charge;
use quick_xml::Reader;
use quick_xml::events::{BytesStart, Event};

/// The entities that need no declaration.
const PREDEFINED_ENTITIES: [&[u8]; 5] = [b"amp", b"apos", b"gt", b"lt", b"quot"];
/// The evaluation steps for reading one tag, attribute or piece of text.
const EVENT_STEPS: usize = 30;

/// Fails with `2200N` unless `text` is well-formed XML content, which may have several root elements
/// or none. A document type declaration is not interpreted, so any entity may follow one.
pub fn check(text: &str) -> SqlResult<()> {
    check_events(text).map_err(|detail| {
        SqlError::new(SqlState::InvalidXmlContent, "invalid XML content").with_detail(detail)
    })
}

fn check_events(text: &str) -> Result<(), String> {
    let (mut reader, mut depth, mut has_declarations) = (Reader::from_str(text), 0usize, false);
    loop {
        charge(EVENT_STEPS);
        match reader.read_event().map_err(|error| error.to_string())? {
            Event::Start(tag) => {
                check_tag(&tag)?;
                depth += 1;
            }
            Event::Empty(tag) => check_tag(&tag)?,
            // The reader has matched the tag with its start.
            Event::End(_) => depth = depth.saturating_sub(1),
            Event::DocType(_) => has_declarations = true,
            Event::GeneralRef(entity) => {
                let character = entity.resolve_char_ref().map_err(|error| error.to_string())?;
                let is_predefined = PREDEFINED_ENTITIES.iter().any(|name| **name == *entity);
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

fn check_tag(tag: &BytesStart<'_>) -> Result<(), String> {
    let starts_name =
        |byte: &u8| byte.is_ascii_alphabetic() || matches!(byte, b'_' | b':' | 0x80..);
    if !tag.name().into_inner().first().is_some_and(starts_name) {
        return Err("An element name is invalid.".to_owned());
    }
    for (earlier, attribute) in tag.attributes().enumerate() {
        // Each attribute is compared with the earlier ones.
        charge(EVENT_STEPS + earlier);
        attribute.map_err(|error| error.to_string())?;
    }
    Ok(())
}
