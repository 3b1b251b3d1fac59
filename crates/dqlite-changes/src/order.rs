//! The order of keys in a WITHOUT ROWID table, as SQLite defines it.

use std::cmp::Ordering;
use std::hash::{DefaultHasher, Hash, Hasher};

use crate::record::{Encoding, Value};

/// How one column of a key is sorted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sorting {
    pub collation: Collation,
    pub is_descending: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Collation {
    Binary,
    NoCase,
    RTrim,
    /// Only the program that writes the table has this collation.
    Other(String),
}

impl Collation {
    pub fn named(name: &str) -> Self {
        match name.to_ascii_uppercase().as_str() {
            "BINARY" => Self::Binary,
            "NOCASE" => Self::NoCase,
            "RTRIM" => Self::RTrim,
            other => Self::Other(other.to_owned()),
        }
    }

    /// Compares stored text. BINARY compares the stored bytes, the other built-in collations UTF-8.
    fn compare(&self, a: &[u8], b: &[u8], encoding: Encoding) -> Ordering {
        let both = |fold: fn(&mut Vec<u8>)| {
            let [a, b] = [a, b].map(|text| {
                let mut text = encoding.decode(text.to_vec());
                fold(&mut text);
                text
            });
            a.cmp(&b)
        };
        match self {
            Self::Binary | Self::Other(_) => a.cmp(b),
            Self::NoCase => both(|text| {
                text.make_ascii_lowercase();
                // After a NUL, only the length is compared.
                text.iter_mut().skip_while(|byte| **byte != 0).for_each(|byte| *byte = 0);
            }),
            Self::RTrim => both(|text| while text.pop_if(|last| *last == b' ').is_some() {}),
        }
    }
}

/// Compares two keys as they are stored.
pub fn compare(sortings: &[Sorting], a: &[Value], b: &[Value], encoding: Encoding) -> Ordering {
    let orders = sortings.iter().zip(a.iter().zip(b)).map(|(sorting, pair)| {
        let order = match pair {
            (Value::Integer(a), Value::Integer(b)) => a.cmp(b),
            (Value::Real(a), Value::Real(b)) => a.partial_cmp(b).unwrap_or(Ordering::Equal),
            (Value::Integer(a), Value::Real(b)) => compare_numbers(*a, *b),
            (Value::Real(a), Value::Integer(b)) => compare_numbers(*b, *a).reverse(),
            (Value::Text(a), Value::Text(b)) => sorting.collation.compare(a, b, encoding),
            (Value::Blob(a), Value::Blob(b)) => a.cmp(b),
            (a, b) => rank(a).cmp(&rank(b)),
        };
        if sorting.is_descending { order.reverse() } else { order }
    });
    orders.into_iter().find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
}

/// A hash that equal keys share.
pub fn fingerprint(key: &[Value]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for value in key {
        std::mem::discriminant(value).hash(&mut hasher);
        match value {
            Value::Null => {}
            Value::Integer(integer) => integer.hash(&mut hasher),
            Value::Real(real) => real.to_bits().hash(&mut hasher),
            Value::Text(bytes) | Value::Blob(bytes) => bytes.hash(&mut hasher),
        }
    }
    hasher.finish()
}

#[expect(clippy::cast_possible_truncation, reason = "the whole part decides first, and saturates")]
fn compare_numbers(integer: i64, real: f64) -> Ordering {
    let by_fraction = 0.0.partial_cmp(&real.fract()).unwrap_or(Ordering::Equal);
    i128::from(integer).cmp(&(real as i128)).then(by_fraction)
}

fn rank(value: &Value) -> u8 {
    match value {
        Value::Null => 0,
        Value::Integer(_) | Value::Real(_) => 1,
        Value::Text(_) => 2,
        Value::Blob(_) => 3,
    }
}
