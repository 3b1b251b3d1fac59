//! A fast path over long lists of values, as in a bulk insert or after IN.
//!
//! It knows only the most common spellings, and leaves all others to the tokenizer.

/// What a list repeats.
#[derive(Clone, Copy)]
pub(super) enum Item {
    Value,
    RowOfOne,
    RowOfSeveral,
}

/// Skips the items that stand between two commas. `text` begins with a comma, and so does the result.
pub(super) fn skip(mut text: &[u8], item: Item, with_strings: bool) -> &[u8] {
    while let [b',', next @ ..] = text
        && let Some(rest @ [b',', ..]) = after_item(next, item, with_strings)
    {
        text = rest;
    }
    text
}

fn after_item(text: &[u8], item: Item, with_strings: bool) -> Option<&[u8]> {
    let after_first = || after_value(text.trim_ascii_start().strip_prefix(b"(")?, with_strings);
    match item {
        Item::Value => after_value(text, with_strings),
        Item::RowOfOne => after_first()?.strip_prefix(b")"),
        Item::RowOfSeveral => {
            let mut rest = after_first()?;
            loop {
                rest = after_value(rest.strip_prefix(b",")?, with_strings)?;
                if let [b')', rest @ ..] = rest {
                    return Some(rest);
                }
            }
        }
    }
}

/// The text after a value. That value is a whole token only if a comma or parenthesis follows.
fn after_value(text: &[u8], with_strings: bool) -> Option<&[u8]> {
    match text.trim_ascii_start() {
        [b'?', rest @ ..] => after_run(rest, |byte| byte.is_ascii_digit()),
        [b'0'..=b'9', rest @ ..] | [b'-', b'0'..=b'9', rest @ ..] => {
            after_run(rest, |byte| byte.is_ascii_digit() || byte == b'.')
        }
        [b'\'', rest @ ..] if with_strings => {
            after_run(rest, |byte| !matches!(byte, b'\'' | 0))?.strip_prefix(b"'")
        }
        other => other.strip_prefix(b"NULL").or_else(|| other.strip_prefix(b"null")),
    }
}

fn after_run(text: &[u8], belongs: impl Fn(u8) -> bool) -> Option<&[u8]> {
    text.get(text.iter().position(|byte| !belongs(*byte))?..)
}

#[cfg(test)]
mod tests {
    use super::{Item, skip};

    #[test]
    fn all_common_items_but_the_last_are_skipped() {
        assert_eq!(skip(b",?, ?2,-1.5, NULL,'a,b',7)", Item::Value, true), b",7)");
        assert_eq!(skip(b",(1), (?),(1,2),(3)", Item::RowOfOne, true), b",(1,2),(3)");
        assert_eq!(skip(b",(1, 'a'),\n(2,?,null),(3),(4)", Item::RowOfSeveral, true), b",(3),(4)");
        assert_eq!(skip(b",1,'a',2,3", Item::Value, false), b",'a',2,3");
    }
}
