//! The part of HTTP that a metrics client needs: one request, one response, then the connection is closed.
//!
//! Sans-io: bytes come in through [`HttpRequest::push`], which returns the parsed request.

/// Limit for a request's line and headers; Prometheus sends a tenth of it.
pub const REQUEST_BYTES_MAX: usize = 4096;

/// What the client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpTarget {
    Metrics,
    /// The checksums of the databases.
    Checksums,
    /// Whether the nodes do their part for the cluster.
    Readiness,
    /// Whether the nodes work at all.
    Liveness,
    /// An invalid request, with the status of its response.
    Refused(&'static str),
}

/// A request that is being received.
#[derive(Debug, Default)]
pub struct HttpRequest {
    bytes: Vec<u8>,
}

impl HttpRequest {
    /// Adds bytes. Returns the request once it is complete; do not call it again then.
    pub fn push(&mut self, bytes: &[u8]) -> Option<HttpTarget> {
        let room = REQUEST_BYTES_MAX - self.bytes.len().min(REQUEST_BYTES_MAX);
        let fits = bytes.len() <= room;
        self.bytes.extend_from_slice(bytes.get(..room).unwrap_or(bytes));
        let ended = contains(&self.bytes, b"\r\n\r\n") || contains(&self.bytes, b"\n\n");
        match (ended, fits) {
            (true, _) => Some(read(&self.bytes)),
            (false, true) => None,
            (false, false) => Some(HttpTarget::Refused("431 Request Header Fields Too Large")),
        }
    }

    /// The part of a response that this client gets: HEAD asks for no body.
    pub fn part_of<'a>(&self, answer: &'a [u8]) -> &'a [u8] {
        if !self.bytes.trim_ascii_start().starts_with(b"HEAD") {
            return answer;
        }
        let end = answer.windows(4).position(|window| window == b"\r\n\r\n");
        end.and_then(|end| answer.get(..end + 4)).unwrap_or(answer)
    }
}

fn contains(bytes: &[u8], wanted: &[u8]) -> bool {
    bytes.windows(wanted.len()).any(|window| window == wanted)
}

fn read(bytes: &[u8]) -> HttpTarget {
    let line = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let mut words = line.split(|byte| byte.is_ascii_whitespace()).filter(|word| !word.is_empty());
    let method = words.next();
    let target = words.next();
    let version = words.next();
    if version.is_none_or(|version| !version.starts_with(b"HTTP/1.")) || words.next().is_some() {
        return HttpTarget::Refused("400 Bad Request");
    }
    if !matches!(method, Some(b"GET" | b"HEAD")) {
        return HttpTarget::Refused("405 Method Not Allowed");
    }
    match target.and_then(|target| target.split(|byte| *byte == b'?').next()) {
        Some(b"/" | b"/metrics") => HttpTarget::Metrics,
        Some(b"/checksums") => HttpTarget::Checksums,
        Some(b"/readyz") => HttpTarget::Readiness,
        Some(b"/livez") => HttpTarget::Liveness,
        _ => HttpTarget::Refused("404 Not Found"),
    }
}

/// A response: head and body.
pub fn answer(status: &str, body: &str) -> Vec<u8> {
    let head = format!(
        "HTTP/1.0 {status}\r\nContent-Type: text/plain; version=0.0.4; charset=utf-8\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), body.as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::{HttpRequest, HttpTarget, REQUEST_BYTES_MAX, answer};
    use crate::base::Prng;

    fn asked(text: &str) -> Option<HttpTarget> {
        HttpRequest::default().push(text.as_bytes())
    }

    #[test]
    fn what_collectors_send_is_understood() {
        assert_eq!(asked("GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n"), Some(HttpTarget::Metrics));
        assert_eq!(asked("GET /metrics?a=b HTTP/1.0\n\n"), Some(HttpTarget::Metrics));
        assert_eq!(asked("GET / HTTP/1.1\r\n\r\n"), Some(HttpTarget::Metrics));
        assert_eq!(asked("GET /checksums HTTP/1.1\r\n\r\n"), Some(HttpTarget::Checksums));
        assert_eq!(asked("GET /readyz HTTP/1.1\r\n\r\n"), Some(HttpTarget::Readiness));
        assert_eq!(asked("GET /metrics HTTP/1.1\r\nHost: x\r\n"), None);
    }

    #[test]
    fn anything_else_is_refused() {
        for (text, status) in [
            ("GET /x HTTP/1.1\r\n\r\n", "404 Not Found"),
            ("POST /metrics HTTP/1.1\r\n\r\n", "405 Method Not Allowed"),
            ("GET /metrics\r\n\r\n", "400 Bad Request"),
            ("GET /metrics SPDY/3\r\n\r\n", "400 Bad Request"),
            ("GET /metrics HTTP/1.1 x\r\n\r\n", "400 Bad Request"),
            ("\n\n", "400 Bad Request"),
            ("\r\n\r\n", "400 Bad Request"),
        ] {
            assert_eq!(asked(text), Some(HttpTarget::Refused(status)), "for {text:?}");
        }
    }

    #[test]
    fn bytes_may_come_one_by_one_and_too_many_are_refused_and_not_kept() {
        let mut request = HttpRequest::default();
        let text = b"GET /metrics HTTP/1.1\r\n\r\n";
        let found: Vec<_> = text.iter().map(|byte| request.push(&[*byte])).collect();
        assert_eq!(found.iter().filter(|asked| asked.is_some()).count(), 1);
        assert_eq!(*found.last().unwrap(), Some(HttpTarget::Metrics));

        let mut request = HttpRequest::default();
        assert_eq!(request.push(&[b'a'; REQUEST_BYTES_MAX]), None);
        assert!(matches!(request.push(&[b'a'; 1 << 20]), Some(HttpTarget::Refused(_))));
        assert_eq!(request.bytes.len(), REQUEST_BYTES_MAX);
    }

    #[test]
    fn any_bytes_are_refused_or_waited_for() {
        let mut prng = Prng::for_test(7);
        for _ in 0..2000 {
            let mut request = HttpRequest::default();
            for _ in 0..40 {
                let len = usize::try_from(prng.next_u64() % 300).unwrap();
                let bytes: Vec<u8> =
                    (0..len).map(|_| b"GET /\r\n HTP1.\0\xff"[(prng.next_u64() % 15) as usize]).collect();
                if request.push(&bytes).is_some() {
                    break;
                }
                assert!(request.bytes.len() <= REQUEST_BYTES_MAX);
            }
        }
    }

    #[test]
    fn head_is_answered_like_get_without_the_body() {
        let whole = answer("200 OK", "abc\n");
        for (method, left_out) in [("GET", 0), ("HEAD", 4)] {
            let mut request = HttpRequest::default();
            let asked = request.push(format!("{method} /livez HTTP/1.1\r\n\r\n").as_bytes());
            assert_eq!(asked, Some(HttpTarget::Liveness));
            assert_eq!(request.part_of(&whole), &whole[..whole.len() - left_out]);
        }
    }

    #[test]
    fn an_answer_tells_its_length() {
        let text = String::from_utf8(answer("200 OK", "abc\n")).unwrap();
        assert!(text.starts_with("HTTP/1.0 200 OK\r\n"), "{text}");
        assert!(text.ends_with("Content-Length: 4\r\nConnection: close\r\n\r\nabc\n"), "{text}");
    }
}
