//! When the members' certificates expire. Members without TLS and those of the C library report no dates.

use dqlite_formats::protocol::report::{Item, item};
use dqlite_wire::tls::now;
use time::OffsetDateTime;

use super::member::Member;

/// Adds a column to the table, which has a header and a line for each member, if any member has a date.
pub fn with_column(lines: Vec<impl Into<Vec<String>>>, members: &[Member]) -> Vec<Vec<String>> {
    let mut lines: Vec<Vec<String>> = lines.into_iter().map(Into::into).collect();
    if members.iter().any(|member| first_expiry(member).is_some()) {
        let cell =
            |member| first_expiry(member).map_or_else(|| "-".to_owned(), |(at, _)| at.date().to_string());
        let cells = ["EXPIRES".to_owned()].into_iter().chain(members.iter().map(cell));
        lines.iter_mut().zip(cells).for_each(|(line, cell)| line.push(cell));
    }
    lines
}

/// Reports the certificates that urgently need renewal.
pub fn problems(members: &[Member]) -> impl Iterator<Item = String> {
    let is_due =
        |member: &&Member| time(member, item::RENEW_BY).is_some_and(|at| at.unix_timestamp() <= now());
    members.iter().filter(is_due).filter_map(|member| {
        let (at, what) = first_expiry(member)?;
        let date = at.date();
        let hour = at.hour();
        let minute = at.minute();
        Some(format!(
            "{} has a {what} that expires on {date} at {hour:02}:{minute:02} UTC",
            member.server.address
        ))
    })
}

/// When the member's certificate ceases to work, and what expires then.
fn first_expiry(member: &Member) -> Option<(OffsetDateTime, &'static str)> {
    let dates = [(item::CERTIFICATE_EXPIRES, "certificate"), (item::CA_EXPIRES, "CA")];
    dates.into_iter().filter_map(|(name, what)| Some((time(member, name)?, what))).min()
}

fn time(member: &Member, name: Item<u64>) -> Option<OffsetDateTime> {
    OffsetDateTime::from_unix_timestamp(member.get(name)?.try_into().ok()?).ok()
}
