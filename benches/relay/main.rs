//! A TCP relay on loopback that delays each direction: a network that takes time, on one machine.
//!
//! ```text
//! relay ROUND_TRIP_MS LISTEN=TARGET...
//! ```
//!
//! Bytes and the end of a stream go on half a round trip after they came. Connecting is not delayed, and a
//! connection whose target refuses is closed at once, as a proxy closes it. An address is `IP:PORT` on
//! loopback; with `@FILE` behind it, such as `@/proc/PID/ns/net`, it lies in that network namespace.
//!
//! Prints `READY` once it listens, and ends when its standard input does. One thread serves all connections,
//! so that the relay takes as little as possible of the processor that the nodes run on.

#![expect(clippy::disallowed_methods, reason = "a program of its own that measures time")]

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use mio::net::{TcpListener, TcpStream};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};

mod alarm;
mod line;
mod place;

use alarm::Alarm;
use line::Line;
use place::Place;

const USAGE: &str = "usage: relay ROUND_TRIP_MS LISTEN=TARGET...";

/// The token of the alarm. Listeners have their position; connections follow.
const ALARM: Token = Token(usize::MAX);

/// An accepted connection and the one to its target. Both have the same token.
struct Link {
    near: TcpStream,
    far: TcpStream,
    out: Line,
    back: Line,
}

struct Relay {
    one_way: Duration,
    poll: Poll,
    alarm: Alarm,
    routes: Vec<(TcpListener, Place)>,
    links: BTreeMap<usize, Link>,
    next_token: usize,
    buffer: Vec<u8>,
}

impl Relay {
    fn from_arguments() -> io::Result<Self> {
        let mut arguments = std::env::args().skip(1);
        let given = arguments.next().ok_or_else(|| io::Error::other(USAGE))?;
        let milliseconds = given.parse::<f64>().ok().filter(|ms| (0.0..=60_000.0).contains(ms));
        let milliseconds = milliseconds.ok_or_else(|| {
            io::Error::other(format!("a round trip of 0 to 60000 ms expected, found {given}"))
        })?;
        let poll = Poll::new()?;
        let alarm = Alarm::new()?;
        let mut routes = Vec::new();
        poll.registry().register(&mut SourceFd(&alarm.timer.as_raw_fd()), ALARM, Interest::READABLE)?;
        for argument in arguments {
            let (listen, target) = argument
                .split_once('=')
                .ok_or_else(|| io::Error::other(format!("LISTEN=TARGET expected, found {argument}")))?;
            let listen = Place::parse(listen)?;
            let target = Place::parse(target)?;
            let mut listener = listen.listen()?;
            poll.registry().register(&mut listener, Token(routes.len()), Interest::READABLE)?;
            routes.push((listener, target));
        }
        if routes.is_empty() {
            return Err(io::Error::other(USAGE));
        }
        let one_way = Duration::from_secs_f64(milliseconds / 2000.0);
        let next_token = routes.len();
        Ok(Self {
            one_way,
            poll,
            alarm,
            routes,
            links: BTreeMap::new(),
            next_token,
            buffer: vec![0; 256 << 10],
        })
    }

    fn run(&mut self) -> io::Result<()> {
        let mut events = Events::with_capacity(256);
        loop {
            match self.poll.poll(&mut events, None) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                result => result?,
            }
            for event in &events {
                let Token(number) = event.token();
                if event.token() == ALARM {
                    self.alarm.handle_ring();
                } else if let Some(link) = self.links.get_mut(&number) {
                    link.out.handle_ready();
                    link.back.handle_ready();
                } else {
                    self.accept(number)?;
                }
            }
            let one_way = self.one_way;
            let early = self.alarm.lateness();
            self.links.retain(|_, link| {
                link.out.pump(&link.near, &link.far, &mut self.buffer, one_way.saturating_sub(early));
                link.back.pump(&link.far, &link.near, &mut self.buffer, one_way.saturating_sub(early));
                !(link.out.is_over() && link.back.is_over())
            });
            self.alarm.set(self.next_due())?;
        }
    }

    fn next_due(&self) -> Option<Instant> {
        self.links.values().flat_map(|link| [link.out.due(), link.back.due()]).flatten().min()
    }

    /// Takes all connections that wait at this listener.
    fn accept(&mut self, route: usize) -> io::Result<()> {
        let Some((listener, target)) = self.routes.get(route) else { return Ok(()) };
        loop {
            let mut near = match listener.accept() {
                Ok((near, _)) => near,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
                Err(error) => return Err(error),
            };
            let Some(mut far) = target.connect()? else { continue };
            for stream in [&mut near, &mut far] {
                stream.set_nodelay(true)?;
                let interest = Interest::READABLE | Interest::WRITABLE;
                self.poll.registry().register(stream, Token(self.next_token), interest)?;
            }
            self.links.insert(self.next_token, Link { near, far, out: Line::new(), back: Line::new() });
            self.next_token += 1;
        }
    }
}

fn main() {
    let result = Relay::from_arguments().and_then(|mut relay| {
        std::thread::spawn(|| {
            // An input that fails has ended, too.
            let _ = io::copy(&mut io::stdin(), &mut io::sink());
            std::process::exit(0);
        });
        println!("READY");
        relay.run()
    });
    if let Err(error) = result {
        eprintln!("relay: {error}");
        std::process::exit(1);
    }
}
