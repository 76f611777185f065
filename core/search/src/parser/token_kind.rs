//! The token types of the default parser, as `ts_token_type` lists them.

/// The type of a token. The discriminant is its `tokid`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    AsciiWord = 1,
    Word,
    NumberWord,
    Email,
    Url,
    Host,
    Scientific,
    Version,
    NumberPart,
    Part,
    AsciiPart,
    Blank,
    Tag,
    Protocol,
    NumberCompound,
    AsciiCompound,
    Compound,
    UrlPath,
    File,
    Decimal,
    Signed,
    Unsigned,
    Entity,
}

impl TokenKind {
    /// All types in the order of their IDs, each with its alias and description.
    pub const ALL: [(TokenKind, &'static str, &'static str); 23] = [
        (TokenKind::AsciiWord, "asciiword", "Word, all ASCII"),
        (TokenKind::Word, "word", "Word, all letters"),
        (TokenKind::NumberWord, "numword", "Word, letters and digits"),
        (TokenKind::Email, "email", "Email address"),
        (TokenKind::Url, "url", "URL"),
        (TokenKind::Host, "host", "Host"),
        (TokenKind::Scientific, "sfloat", "Scientific notation"),
        (TokenKind::Version, "version", "Version number"),
        (TokenKind::NumberPart, "hword_numpart", "Hyphenated word part, letters and digits"),
        (TokenKind::Part, "hword_part", "Hyphenated word part, all letters"),
        (TokenKind::AsciiPart, "hword_asciipart", "Hyphenated word part, all ASCII"),
        (TokenKind::Blank, "blank", "Space symbols"),
        (TokenKind::Tag, "tag", "XML tag"),
        (TokenKind::Protocol, "protocol", "Protocol head"),
        (TokenKind::NumberCompound, "numhword", "Hyphenated word, letters and digits"),
        (TokenKind::AsciiCompound, "asciihword", "Hyphenated word, all ASCII"),
        (TokenKind::Compound, "hword", "Hyphenated word, all letters"),
        (TokenKind::UrlPath, "url_path", "URL path"),
        (TokenKind::File, "file", "File or path name"),
        (TokenKind::Decimal, "float", "Decimal notation"),
        (TokenKind::Signed, "int", "Signed integer"),
        (TokenKind::Unsigned, "uint", "Unsigned integer"),
        (TokenKind::Entity, "entity", "XML entity"),
    ];

    pub fn id(self) -> i32 {
        self as i32
    }

    pub fn alias(self) -> &'static str {
        TokenKind::ALL[self as usize - 1].1
    }

    pub fn description(self) -> &'static str {
        TokenKind::ALL[self as usize - 1].2
    }

    /// Returns whether the token is a whole hyphenated word.
    pub fn is_compound(self) -> bool {
        matches!(self, TokenKind::NumberCompound | TokenKind::AsciiCompound | TokenKind::Compound)
    }

    /// Returns whether the text of the token is repeated by the tokens that follow it.
    pub fn has_parts(self) -> bool {
        self.is_compound() || self == TokenKind::Url
    }
}
