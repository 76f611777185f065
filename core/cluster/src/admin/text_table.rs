//! Plain-text tables in which each column is as wide as its longest cell.

/// Returns `text` with its control characters escaped, so that a name can neither begin a line nor
/// send a command to the terminal.
pub fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() {
            out.extend(character.escape_default());
        } else {
            out.push(character);
        }
    }
    out
}

/// A text table with a header row. Every row has one cell per column.
pub struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    pub fn new(header: &[&str]) -> Table {
        Table { rows: vec![header.iter().map(|h| (*h).to_owned()).collect()] }
    }

    pub fn row(&mut self, cells: Vec<String>) {
        assert_eq!(cells.len(), self.rows[0].len(), "wrong number of cells: {cells:?}");
        self.rows.push(cells.iter().map(|cell| escape(cell)).collect());
    }

    /// Renders the table with two spaces between columns and no trailing spaces. Empty cells are
    /// shown as `-`.
    pub fn render(mut self) -> String {
        for cell in self.rows.iter_mut().flatten().filter(|c| c.is_empty()) {
            cell.push('-');
        }
        let columns = self.rows[0].len();
        let width = |k: usize| self.rows.iter().map(|r| r[k].chars().count()).max().unwrap_or(0);
        let widths: Vec<usize> = (0..columns).map(width).collect();
        let mut out = String::new();
        for row in &self.rows {
            let mut line = String::new();
            for (cell, width) in row.iter().zip(&widths) {
                line.push_str(cell);
                line.extend(std::iter::repeat_n(' ', width - cell.chars().count() + 2));
            }
            out.push_str(line.trim_end());
            out.push('\n');
        }
        out
    }
}
