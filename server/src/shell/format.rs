//! Output formats: results as psql-style tables, JSON or CSV, and errors as psql prints them.

use std::borrow::Cow;
use std::fmt::Write;

use basalt_core::pgwire::client::{Column, ResultEnd, ResultSet, ServerError};
use bytes::Bytes;
use unicode_width::UnicodeWidthStr;

/// The OIDs of the right-aligned types: int8, int2, int4, oid, float4, float8 and numeric.
const NUMERIC_TYPES: [u32; 7] = [20, 21, 23, 26, 700, 701, 1700];
/// The number of characters shown on each side of an error position.
const ERROR_CONTEXT_CHARS: usize = 60;

/// An output format for results.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    Table,
    /// One line per column, as with psql's `\x`.
    Expanded,
    Json,
    Csv,
}

/// Renders the rows or the command tag of one statement's `result` in the output `format`. Returns
/// an empty string if an error cut the result short.
pub fn result(result: &ResultSet, format: Format) -> String {
    let ResultEnd::Complete(tag) = &result.end else { return String::new() };
    let has_rows = !result.columns.is_empty();
    // A write with RETURNING shows both its rows and its tag.
    let is_write = ["INSERT", "UPDATE", "DELETE", "MERGE"].iter().any(|verb| tag.starts_with(verb));
    let tag_line = if is_write { format!("{tag}\n") } else { String::new() };
    match format {
        Format::Table if has_rows => format!("{}{}{tag_line}", table(result), row_count(result)),
        Format::Expanded if has_rows => expanded(result) + &tag_line,
        Format::Table | Format::Expanded => format!("{tag}\n"),
        Format::Json if has_rows => json(result),
        Format::Json => format!("{}\n", serde_json::json!({ "command": tag })),
        Format::Csv if has_rows => csv(result),
        Format::Csv => String::new(),
    }
}

/// Returns a value as text, or `None` for NULL.
pub fn text(value: &Option<Bytes>) -> Option<Cow<'_, str>> {
    value.as_deref().map(String::from_utf8_lossy)
}

/// Splits a value into lines, escaping control characters so that data cannot drive the terminal.
fn display_lines(value: &str) -> Vec<String> {
    let escape = |line: &str| {
        let mut out = String::new();
        for character in line.chars() {
            match character {
                '\t' => out.push_str(&" ".repeat(8 - out.width() % 8)),
                _ if character.is_control() => out.extend(character.escape_default()),
                _ => out.push(character),
            }
        }
        out
    };
    value.split('\n').map(escape).collect()
}

/// The display lines of each value in a row.
type Cells = Vec<Vec<String>>;

fn cells(row: &[Option<Bytes>]) -> Cells {
    row.iter().map(|value| display_lines(&text(value).unwrap_or_default())).collect()
}

fn max_width<'a>(lines: impl IntoIterator<Item = &'a String>) -> usize {
    lines.into_iter().map(|line| line.width()).max().unwrap_or(0)
}

/// Formats the header and the rows of an aligned table, without a footer.
pub fn table(result: &ResultSet) -> String {
    let header: Cells = result.columns.iter().map(|column| display_lines(&column.name)).collect();
    let rows: Vec<Cells> = result.rows.iter().map(|row| cells(row)).collect();
    let widths: Vec<usize> = (0..header.len())
        .map(|index| {
            max_width(rows.iter().chain([&header]).filter_map(|row| row.get(index)).flatten())
        })
        .collect();
    let mut out = String::new();
    write_row(&mut out, &header, &widths, |_, padding| padding / 2);
    let rule: Vec<_> = widths.iter().map(|width| "-".repeat(width + 2)).collect();
    let _ = writeln!(out, "{}", rule.join("+"));
    let is_numeric = |column: &Column| NUMERIC_TYPES.contains(&column.type_oid);
    let indent = |index, padding| if is_numeric(&result.columns[index]) { padding } else { 0 };
    for row in &rows {
        write_row(&mut out, row, &widths, indent);
    }
    out
}

/// Formats rows of text as an aligned table.
pub fn text_table(header: &[&str], rows: Vec<Vec<String>>) -> String {
    let column = |name: &&str| Column { name: (*name).to_owned(), ..Column::default() };
    let row = |row: Vec<String>| row.into_iter().map(|value| Some(value.into())).collect();
    let (columns, rows) =
        (header.iter().map(column).collect(), rows.into_iter().map(row).collect());
    table(&ResultSet { columns, rows, ..ResultSet::default() })
}

/// Appends one table row to `out`, padding each cell to its entry in `widths` and putting `+` after
/// each line of a value that continues. `indent` takes a column index and a cell's total padding,
/// and returns the padding to put on the left.
fn write_row(
    out: &mut String,
    row: &Cells,
    widths: &[usize],
    indent: impl Fn(usize, usize) -> usize,
) {
    for line in 0..row.iter().map(Vec::len).max().unwrap_or(0) {
        let cells = row.iter().zip(widths).enumerate().map(|(index, (lines, width))| {
            let text = lines.get(line).map_or("", String::as_str);
            let padding = width - text.width();
            let left = indent(index, padding);
            let marker = if line + 1 < lines.len() { '+' } else { ' ' };
            format!(" {}{text}{}{marker}", " ".repeat(left), " ".repeat(padding - left))
        });
        let _ = writeln!(out, "{}", cells.collect::<Vec<_>>().join("|").trim_end());
    }
}

fn row_count(result: &ResultSet) -> String {
    match result.rows.len() {
        1 => "(1 row)\n\n".to_owned(),
        count => format!("({count} rows)\n\n"),
    }
}

fn expanded(result: &ResultSet) -> String {
    if result.rows.is_empty() {
        return row_count(result);
    }
    let names: Vec<_> =
        result.columns.iter().map(|column| display_lines(&column.name).join(" ")).collect();
    let rows: Vec<Cells> = result.rows.iter().map(|row| cells(row)).collect();
    let name_width = max_width(&names);
    let width = name_width + " | ".len() + max_width(rows.iter().flatten().flatten());
    let mut out = String::new();
    for (index, row) in rows.iter().enumerate() {
        let title = format!("-[ RECORD {} ]", index + 1);
        let _ = writeln!(out, "{title}{}", "-".repeat(width.saturating_sub(title.len())));
        for (name, lines) in names.iter().zip(row) {
            for (number, line) in lines.iter().enumerate() {
                let name = if number == 0 { name.as_str() } else { "" };
                let line = format!("{name}{} | {line}", " ".repeat(name_width - name.width()));
                let _ = writeln!(out, "{}", line.trim_end());
            }
        }
    }
    out + "\n"
}

/// Formats an array of objects. Values are strings or null, as the simple protocol sends them.
fn json(result: &ResultSet) -> String {
    // Keys must be unique, so a repeated column name gets the column's position as a suffix.
    let mut keys: Vec<String> = Vec::new();
    for column in &result.columns {
        let mut key = column.name.clone();
        while keys.contains(&key) {
            key = format!("{key}_{}", keys.len() + 1);
        }
        keys.push(key);
    }
    let object = |row: &Vec<Option<Bytes>>| -> serde_json::Value {
        keys.iter().zip(row).map(|(key, value)| (key.clone(), text(value))).collect()
    };
    format!("{}\n", result.rows.iter().map(object).collect::<serde_json::Value>())
}

/// Formats RFC 4180 CSV with line feeds. An empty string is quoted to distinguish it from NULL.
fn csv(result: &ResultSet) -> String {
    let quote = |text: &str| match text.is_empty() || text.contains(['"', ',', '\n', '\r']) {
        true => format!("\"{}\"", text.replace('"', "\"\"")),
        false => text.to_owned(),
    };
    let header: Vec<_> = result.columns.iter().map(|column| quote(&column.name)).collect();
    let mut out = header.join(",") + "\n";
    for row in &result.rows {
        let fields = row.iter().map(|value| text(value).as_deref().map(quote).unwrap_or_default());
        let _ = writeln!(out, "{}", fields.collect::<Vec<_>>().join(","));
    }
    out
}

/// Formats `report`, an error or notice from the server, with its detail, hint and context. If it
/// has an error position, the offending line of `statement` is shown with a caret.
pub fn report(report: &ServerError, statement: &str) -> String {
    let mut out = format!("{}:  {}\n", report.severity(), report.message());
    let position = report.fields.get(&b'P').and_then(|position| position.parse().ok());
    out.extend(position.and_then(|position| point_at(statement, position)));
    for (field, label) in [(b'D', "DETAIL"), (b'H', "HINT"), (b'W', "CONTEXT")] {
        if let Some(value) = report.fields.get(&field) {
            let _ = writeln!(out, "{label}:  {value}");
        }
    }
    if report.severity() == "ERROR" {
        let _ = writeln!(out, "SQLSTATE: {}", report.code());
    }
    // A message can quote stored values, whose control characters must not reach the terminal.
    display_lines(&out).join("\n")
}

/// Shows a line of `statement` with a caret under `position`, which counts characters from 1.
/// Returns `None` if the position is out of range.
fn point_at(statement: &str, position: usize) -> Option<String> {
    let mut offsets = statement.char_indices().map(|(offset, _)| offset).chain([statement.len()]);
    let (before, after) = statement.split_at(offsets.nth(position.checked_sub(1)?)?);
    let number = before.matches('\n').count() + 1;
    let before = before.rsplit('\n').next()?.replace('\t', " ");
    let after = after.lines().next().unwrap_or_default().replace('\t', " ");
    let before = match before.char_indices().nth_back(ERROR_CONTEXT_CHARS) {
        Some((offset, _)) => format!("LINE {number}: ...{}", &before[offset..]),
        None => format!("LINE {number}: {before}"),
    };
    let after = match after.char_indices().nth(ERROR_CONTEXT_CHARS) {
        Some((offset, _)) => format!("{}...", &after[..offset]),
        None => after,
    };
    Some(format!("{before}{after}\n{}^\n", " ".repeat(before.width())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> ResultSet {
        let column = |name: &str, type_oid| Column {
            name: name.to_owned(),
            table_oid: 0,
            attnum: 0,
            type_oid,
            typmod: -1,
            format: basalt_core::pgwire::Format::Text,
        };
        let value = |text: &'static str| Some(Bytes::from(text));
        ResultSet {
            columns: vec![column("id", 23), column("name", 25)],
            rows: vec![
                vec![value("1"), value("大阪, \"x\"")],
                vec![value("-20"), value("7\n\x1b")],
                vec![None, value("")],
            ],
            copy_out: None,
            end: ResultEnd::Complete("SELECT 3".to_owned()),
        }
    }

    #[test]
    fn tables_align_by_type_and_display_width() {
        let expected = [
            " id  |   name",
            "-----+-----------",
            "   1 | 大阪, \"x\"",
            " -20 | 7        +",
            "     | \\u{1b}",
            "     |",
            "(3 rows)\n\n",
        ];
        assert_eq!(result(&sample(), Format::Table), expected.join("\n"));
    }

    #[test]
    fn expanded_output_has_one_line_per_column() {
        let output = result(&sample(), Format::Expanded);
        assert!(output.contains("-[ RECORD 2 ]---\nid   | -20\nname | 7\n     | \\u"), "{output}");
    }

    #[test]
    fn json_is_one_line() {
        let expected = concat!(
            r#"[{"id":"1","name":"大阪, \"x\""},{"id":"-20","name":"7\n\u001b"},"#,
            r#"{"id":null,"name":""}]"#,
            "\n"
        );
        assert_eq!(result(&sample(), Format::Json), expected);
    }

    #[test]
    fn csv_distinguishes_null_from_an_empty_string() {
        let expected = "id,name\n1,\"大阪, \"\"x\"\"\"\n-20,\"7\n\x1b\"\n,\"\"\n";
        assert_eq!(result(&sample(), Format::Csv), expected);
    }

    #[test]
    fn the_caret_points_at_the_error_position() {
        assert_eq!(point_at("é\n大 x\ny", 5).unwrap(), "LINE 2: 大 x\n           ^\n");
        assert_eq!(point_at("a", 2).unwrap(), "LINE 1: a\n         ^\n");
        assert_eq!((point_at("a", 0), point_at("a", 3)), (None, None));
        assert!(point_at(&"a".repeat(1_000), 500).unwrap().len() < 250);
    }
}
