//! The file `outvoted`: one line with the log index at which the replicas were compared, a zero, and the bytes of the
//! database's name, all as decimal numbers.

use crate::codec::client::verify::Outvoted;

pub fn encode(outvoted: &Outvoted) -> String {
    let name = outvoted.database.iter().map(|byte| u64::from(*byte));
    let numbers = [outvoted.index, 0].into_iter().chain(name);
    numbers.map(|number| number.to_string()).collect::<Vec<_>>().join(" ") + "\n"
}

pub fn decode(text: &str) -> Option<Outvoted> {
    let mut words = text.strip_suffix('\n')?.split(' ');
    let index = words.next()?.parse().ok()?;
    // Release 6 stores the difference of the digests in the second field, and overwrites a page unless it is zero.
    let _difference: u64 = words.next()?.parse().ok()?;
    Some(Outvoted { index, database: words.map(|word| word.parse().ok()).collect::<Option<_>>()? })
}

/// Describes the record for the output of an offline command.
pub fn describe(record: &Outvoted) -> String {
    match record.database.as_slice() {
        [] => "a verification has found that this node's data differs from the majority's".to_owned(),
        name => format!(
            "a verification has found that database '{}' differs from the majority's",
            name.escape_ascii()
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::{Outvoted, decode, encode};

    #[test]
    fn any_name_comes_back_and_no_part_of_the_text_decodes() {
        let outvoted = Outvoted { index: 5, database: b"\n\xff".to_vec() };
        let text = "5 0 10 255\n";
        assert_eq!((encode(&outvoted).as_str(), decode(text)), (text, Some(outvoted)));
        assert_eq!(decode("5 6 10 255\n"), decode(text), "as release 6 writes it");
        assert!((0..text.len()).all(|end| decode(&text[..end]).is_none()));
    }
}
