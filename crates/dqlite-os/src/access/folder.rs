//! The folder that embedding programs keep in a data directory, and the file names of databases in it.

/// The folder's name.
pub const NAME: &str = "dqlite-embed";

/// The lock for starts and stops, relative to the data directory. It also shows that a program has embedded the node.
pub const LOCK: &str = "dqlite-embed/lock";

/// The second socket of local access, for other containers on the same volume.
pub const SOCKET: &str = "dqlite-embed/dqlite-access-socket";

/// The node creates that socket only once this file exists, since some tools cannot copy a directory with a socket.
pub const SOCKET_REQUEST: &str = "dqlite-embed/shared";

/// The commit mark, which the node keeps once this file exists.
pub const COMMIT_MARK: &str = "dqlite-embed/committed";

/// The start of a database's file names. Capitals are escaped, since some file systems ignore case. Escapes begin with
/// `=`, since bindings that take the path as a URL would decode a `%`.
pub fn stem_of(database: &str) -> String {
    let escape = |byte: u8| match byte {
        b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-' => char::from(byte).to_string(),
        _ => format!("={byte:02x}"),
    };
    database.bytes().map(escape).collect()
}

/// The database for which [`stem_of`] returns exactly this stem.
pub fn database_of(stem: &str) -> Option<String> {
    let mut parts = stem.split('=');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok().filter(|name| !name.is_empty() && stem_of(name) == stem)
}
