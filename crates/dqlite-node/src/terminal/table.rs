//! Tables with aligned columns. The cells must be free of control characters.

use unicode_width::UnicodeWidthStr;

/// The width of each column, in cells of a terminal. The first row has all columns.
pub fn widths(rows: &[Vec<String>]) -> Vec<usize> {
    let width =
        |column: usize| rows.iter().filter_map(|row| row.get(column)).map(|it| it.width()).max().unwrap_or(0);
    (0..rows.first().map_or(0, Vec::len)).map(width).collect()
}

/// Aligns the first `numbers` cells on the right, and the others on the left. The line ends without spaces.
pub fn line(cells: &[String], widths: &[usize], numbers: usize) -> String {
    let pad = |(column, (cell, width)): (usize, (&String, &usize))| {
        let blanks = " ".repeat(width.saturating_sub(cell.width()));
        if column < numbers { blanks + cell } else { format!("{cell}{blanks}") }
    };
    cells.iter().zip(widths).enumerate().map(pad).collect::<Vec<_>>().join("  ").trim_end().to_owned()
}

/// The [`line()`] of each row.
pub fn lines(rows: &[Vec<String>], numbers: usize) -> Vec<String> {
    let widths = widths(rows);
    rows.iter().map(|row| line(row, &widths, numbers)).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn columns_are_as_wide_as_a_terminal_shows_them() {
        let rows = [["N", "NAME", "NOTE"], ["10", "日本語", ""], ["2", "é", "x"]];
        let rows = rows.map(|row| row.map(str::to_owned).to_vec());
        assert_eq!(super::lines(&rows, 1), [" N  NAME    NOTE", "10  日本語", " 2  é       x"]);
    }
}
