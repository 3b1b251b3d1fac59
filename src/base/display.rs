//! Characters that a terminal or a log viewer obeys instead of showing them.

/// Whether the character needs an escape in text that a client chose: a control character, Unicode's line or paragraph
/// separator, or a bidirectional embedding, override or isolate, which reorders the rest of its line.
pub fn controls_display(found: char) -> bool {
    found.is_control() || matches!(found, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}
