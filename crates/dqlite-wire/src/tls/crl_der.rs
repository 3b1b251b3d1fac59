//! Recognises a revocation list in DER by its first fields, so that a truncated or damaged one counts too.

const OID: u8 = 0x06;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;

/// The encoded version field of a version 2 list. Version 1 lists omit the field.
const VERSION_2: [u8; 3] = [0x02, 1, 1];

/// Whether a list begins anywhere in `bytes`, as it does inside PKCS#7.
pub fn has_list(bytes: &[u8]) -> bool {
    (0..bytes.len()).any(|at| bytes.get(at..).and_then(begins_list) == Some(true))
}

/// A list has a time after its algorithm and issuer. A certificate has a sequence there.
fn begins_list(bytes: &[u8]) -> Option<bool> {
    let (signed, _) = sequence(sequence(bytes)?.0)?;
    let (algorithm, rest) = sequence(signed.strip_prefix(&VERSION_2).unwrap_or(signed))?;
    let (issuer, rest) = sequence(rest)?;
    Some(matches!((algorithm, issuer, rest), ([OID, ..], [SET, ..], [] | [UTC_TIME | GENERALIZED_TIME, ..])))
}

/// Splits off the DER sequence at the start of `bytes`. Returns its content, which may be truncated, and the bytes
/// after it.
fn sequence(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = match bytes {
        [SEQUENCE, len @ 0..=0x7f, rest @ ..] => (usize::from(*len), rest),
        [SEQUENCE, form @ 0x81..=0x84, rest @ ..] => {
            let (digits, rest) = rest.split_at_checked(usize::from(form & 0x7f))?;
            (digits.iter().fold(0, |len, digit| (len << 8) | usize::from(*digit)), rest)
        }
        _ => return None,
    };
    rest.split_at_checked(len.min(rest.len()))
}
