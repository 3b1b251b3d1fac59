//! A text that may be longer than the screen. It is a copy, so new samples do not replace it while it is read.

use ratatui::Frame;
use ratatui::layout::Rect;
use ratatui::text::Text;
use unicode_width::UnicodeWidthChar;

pub struct Pager {
    text: String,
    first_line: usize,
}

impl Pager {
    pub fn new(text: String) -> Self {
        Self { text, first_line: 0 }
    }

    pub fn scroll(&mut self, lines: isize) {
        self.first_line = self.first_line.saturating_add_signed(lines);
    }

    /// Draws the lines that fit, and says which they are.
    pub fn draw(&mut self, frame: &mut Frame<'_>, area: Rect) -> String {
        let lines = wrap(&self.text, area.width.into());
        let height = usize::from(area.height);
        let count = lines.len();
        self.first_line = self.first_line.min(count.saturating_sub(height));
        frame.render_widget(Text::from_iter(lines.into_iter().skip(self.first_line)), area);
        format!("lines {}-{} of {count}", self.first_line + 1, count.min(self.first_line + height))
    }
}

/// Breaks lines after a space, or else within a word. ratatui would not tell how many lines it makes.
fn wrap(text: &str, width: usize) -> Vec<&str> {
    let mut lines = Vec::new();
    for mut rest in text.lines() {
        while !rest.is_empty() {
            let mut used = 0;
            let overflow = rest.char_indices().find(|(at, it)| {
                used += it.width().unwrap_or(0);
                used > width && *at > 0
            });
            let end = overflow
                .map_or(rest.len(), |(at, _)| rest.split_at(at).0.rfind(' ').map_or(at, |space| space + 1));
            let (line, later) = rest.split_at(end);
            lines.push(line);
            rest = later;
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::wrap;

    #[test]
    fn wrapping_loses_nothing_at_any_width() {
        assert_eq!(wrap("a\nbc defghij 名前表", 5), ["a", "bc ", "defgh", "ij ", "名前", "表"]);
        for width in 0..20 {
            assert_eq!(wrap(" SELECT  名前 FROM t", width).concat(), " SELECT  名前 FROM t");
        }
    }
}
