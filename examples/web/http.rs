//! Enough HTTP for `curl`, so that the example needs no web framework. Requests have no body.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

const REQUEST_BYTES_MAX: u64 = 8192;
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Answers requests forever. `respond` takes the method and the path, and returns the status and the body.
pub fn serve(listener: &TcpListener, mut respond: impl FnMut(&str, &str) -> (&'static str, String)) {
    for client in listener.incoming() {
        let served = client.and_then(|mut client| {
            let line = request_line(&client)?;
            let (status, body) = match line.split(' ').collect::<Vec<_>>().as_slice() {
                [method, path, _version] => respond(method, path.trim_start_matches('/')),
                _ => ("400 Bad Request", "expected an HTTP request".to_owned()),
            };
            let headers = format!("Content-Type: text/plain\r\nContent-Length: {}", body.len() + 1);
            client.write_all(format!("HTTP/1.0 {status}\r\n{headers}\r\n\r\n{body}\n").as_bytes())
        });
        if let Err(error) = served {
            eprintln!("request failed: {error}");
        }
    }
}

/// Reads a request to the end of its headers, and returns its first line.
fn request_line(client: &TcpStream) -> io::Result<String> {
    client.set_read_timeout(Some(READ_TIMEOUT))?;
    let mut lines = BufReader::new(client.take(REQUEST_BYTES_MAX)).lines();
    let mut next = || lines.next().unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()));
    let first = next()?;
    while !next()?.is_empty() {}
    Ok(first)
}
