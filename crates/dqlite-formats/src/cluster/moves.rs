//! The file `moved-members`: for each move a line with an id, the old and the new address, separated by tabs.

use crate::cluster::NodeId;

/// The prefix of the line that names the history of the moves. Release 3 reads it as a move of node 0, which is no
/// member.
const HISTORY: &str = "0\thistory\t";

/// A new address of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub id: NodeId,
    /// The address that a log may still have.
    pub old: String,
    pub new: String,
}

/// Decodes the file.
///
/// # Errors
/// Names the first line of another form.
pub fn decode(text: &str) -> Result<Vec<Move>, String> {
    let decode = |line: &str| match line.split('\t').collect::<Vec<_>>()[..] {
        [id, old, new] if !new.is_empty() && !new.contains('\0') => {
            Some(Move { id: NodeId(id.parse().ok()?), old: old.to_owned(), new: new.to_owned() })
        }
        _ => None,
    };
    let wrong =
        |at: usize| format!("line {}: expected an id, an old and a new address, between tabs", at + 1);
    text.lines()
        .enumerate()
        .filter(|(_, line)| !line.starts_with(HISTORY))
        .map(|(at, line)| decode(line).ok_or_else(|| wrong(at)))
        .collect()
}

/// The content of the file.
pub fn encode(moves: &[Move]) -> String {
    moves.iter().map(|Move { id, old, new }| format!("{id}\t{old}\t{new}\n")).collect()
}

/// The first line of the file. `recovery`: the name of a recovery with which no node has started here yet.
pub fn history_line(recovery: Option<&str>) -> String {
    format!("{HISTORY}{}\n", recovery.unwrap_or("-"))
}

/// Whether the file is older than this recovery. A file of release 3 does not say, and stays valid.
pub fn are_void(text: &str, recovery: &str) -> bool {
    text.lines().next().and_then(|line| line.strip_prefix(HISTORY)).is_some_and(|name| name != recovery)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moves_are_written_as_they_are_read() {
        let text = "1\ta\tb\n2\tb\ta\n";
        let moves = decode(text).unwrap();
        assert_eq!(moves[1], Move { id: NodeId(2), old: "b".to_owned(), new: "a".to_owned() });
        assert_eq!(encode(&moves), text);
    }

    #[test]
    fn a_line_of_another_form_is_named() {
        for line in ["", "x\ta\tb", "1\ta", "1\ta\t", "1\ta\tb\tc", "1\ta\tb\0"] {
            assert!(decode(&format!("1\ta\tb\n{line}\n")).unwrap_err().starts_with("line 2: "), "{line}");
        }
    }
}
