//! A cache of parsed text search queries.

use std::cell::RefCell;

use basalt_base::SqlResult;
use basalt_search::analyze::QuerySyntax;
use basalt_types::Datum;
use basalt_types::text_search::Configuration;

/// The number of queries beyond which the cache starts anew.
const ENTRIES_MAX: usize = 8;

#[derive(Debug)]
struct Entry {
    syntax: QuerySyntax,
    configuration: Configuration,
    text: String,
    query: Datum,
}

/// The results of the latest calls of `to_tsquery` and its relatives.
#[derive(Debug, Default)]
pub(crate) struct QueryCache(RefCell<Vec<Entry>>);

impl QueryCache {
    /// Returns the query for `text`, and calls `parse` if that is not cached.
    pub fn get(
        &self,
        syntax: QuerySyntax,
        configuration: Configuration,
        text: &str,
        parse: impl FnOnce() -> SqlResult<Datum>,
    ) -> SqlResult<Datum> {
        let mut entries = self.0.borrow_mut();
        let key = (syntax, configuration, text);
        if let Some(found) =
            entries.iter().find(|of| (of.syntax, of.configuration, &*of.text) == key)
        {
            return Ok(found.query.clone());
        }
        let query = parse()?;
        if entries.len() == ENTRIES_MAX {
            entries.clear();
        }
        entries.push(Entry { syntax, configuration, text: text.to_owned(), query: query.clone() });
        Ok(query)
    }
}
