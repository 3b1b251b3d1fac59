//! Answers on behalf of an empty node while it waits, since the library does not run yet.
//!
//! On the node's port it answers REPORT with its [`Candidate`], and refuses all other requests. So neither clients nor
//! a leader mistake it for the member that had its address. On the metrics port it reports that it is alive but not
//! ready.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use dqlite_formats::protocol::{HEADER_BYTES, Header, Response, VERSION, code, extension, request};
use dqlite_wire::tls::Identity;
use dqlite_wire::{prepare, with_port};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::decision::Candidate;
use crate::server::network::{Refusals, shake_hands};

/// How long a connection may last.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Limit for connections at each port. One more replaces the oldest.
const CONNECTIONS_MAX: usize = 256;

/// Limit for a request, of the client protocol or of HTTP.
const REQUEST_BYTES_MAX: u64 = 8192;

/// Delay before the next attempt after the system had no descriptor.
const RETRY: Duration = Duration::from_millis(20);

/// Dropping this closes its connections, and frees the metrics port for the library.
pub struct Responder {
    own: watch::Sender<Candidate>,
    _runtime: Runtime,
}

impl Responder {
    pub fn start(
        listener: &std::net::TcpListener,
        metrics: &str,
        identity: Option<Arc<Identity>>,
        own: Candidate,
    ) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("dqlite-waiting")
            .enable_all()
            .build()
            .context("cannot start the network thread")?;
        let _context = runtime.enter();
        let (own, published) = watch::channel(own);
        let refusals = Arc::new(Refusals::default());
        runtime.spawn(accept(adopt(listener.try_clone()?)?, move |tcp| {
            let identity = identity.clone();
            let published = published.clone();
            let refusals = Arc::clone(&refusals);
            async move {
                prepare(&tcp)?;
                let Some(identity) = identity else { return answer_requests(tcp, &published).await };
                let acceptor = TlsAcceptor::from(Arc::clone(&identity.current().server));
                match shake_hands(acceptor, tcp, &refusals).await {
                    Some(tls) => answer_requests(tls, &published).await,
                    None => Ok(()),
                }
            }
        }));
        if !metrics.is_empty() && !metrics.starts_with('@') {
            let listener = std::net::TcpListener::bind(with_port(metrics))
                .with_context(|| format!("--metrics: cannot listen on {metrics}"))?;
            runtime.spawn(accept(adopt(listener)?, answer_probe));
        }
        Ok(Self { own, _runtime: runtime })
    }

    /// Updates the state that later requests receive.
    pub fn publish(&self, own: Candidate) {
        self.own.send_replace(own);
    }
}

fn adopt(listener: std::net::TcpListener) -> io::Result<TcpListener> {
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

async fn accept<F>(listener: TcpListener, serve: impl Fn(TcpStream) -> F)
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let mut connections: Vec<AbortHandle> = Vec::new();
    loop {
        let accepted = listener.accept().await;
        connections.retain(|connection| !connection.is_finished());
        if connections.len() >= CONNECTIONS_MAX {
            connections.remove(0).abort();
        }
        match accepted {
            Ok((tcp, _)) => {
                connections.push(tokio::spawn(timeout(CONNECTION_TIMEOUT, serve(tcp))).abort_handle())
            }
            Err(_) => sleep(RETRY).await,
        }
    }
}

async fn answer_requests(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    own: &watch::Receiver<Candidate>,
) -> io::Result<()> {
    if stream.read_u64_le().await? != VERSION {
        return Ok(());
    }
    loop {
        let mut header = [0; HEADER_BYTES];
        stream.read_exact(&mut header).await?;
        let header = Header::decode(header);
        // A Raft connection from another node is one-way, so it is closed without a response.
        if header.kind == request::CONNECT || header.body_bytes() > REQUEST_BYTES_MAX {
            return Ok(());
        }
        copy(&mut (&mut stream).take(header.body_bytes()), &mut sink()).await?;
        let answer = encode_answer(header.kind, &own.borrow());
        stream.write_all(&answer).await?;
        stream.flush().await?;
    }
}

fn encode_answer(request: u8, own: &Candidate) -> Vec<u8> {
    if request == request::REPORT {
        return extension::encode_report(&own.report());
    }
    let text = format!("{} is empty and waits for its peers", own.address);
    Response::Failure { code: code::NOT_LEADER, text: text.as_bytes() }.encode()
}

async fn answer_probe(mut tcp: TcpStream) -> io::Result<()> {
    let mut head = Vec::new();
    let mut limited = (&mut tcp).take(REQUEST_BYTES_MAX);
    while !head.contains(&b'\n') && limited.read_buf(&mut head).await? > 0 {}
    let head = String::from_utf8_lossy(&head);
    let mut words = head.split([' ', '?']);
    let method = words.next();
    let path = words.next();
    let waiting = || "waiting for its peers\n".to_owned();
    let (status, text) = match path {
        Some("/metrics") => ("200 OK", dqlite::admin::waiting_metrics()),
        Some("/livez") => ("200 OK", waiting()),
        _ => ("503 Service Unavailable", waiting()),
    };
    let length = text.len();
    let body = if method == Some("HEAD") { "" } else { &text };
    let answer = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    );
    tcp.write_all(answer.as_bytes()).await?;
    close(tcp).await
}

/// Closing with unread bytes would reset the connection, and the client could miss the answer.
async fn close(mut tcp: TcpStream) -> io::Result<()> {
    tcp.shutdown().await?;
    copy(&mut tcp, &mut sink()).await.map(drop)
}
