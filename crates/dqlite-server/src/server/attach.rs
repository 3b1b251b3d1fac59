//! Checks for a process that attaches to a running node, and may take over later. None changes the directory.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};

use anyhow::{Context, ensure};
use dqlite_formats::settings::{EXTENSION, METRICS};
use dqlite_wire::with_port;

use super::start::Attempt;
use super::{LOCAL_TIMEOUT, Options, restore_source};
use crate::error::{Classify, ErrorKind};
use crate::messages::log;
use crate::refusal::Wait;
use crate::settings::Settings;
use crate::settings::addresses::{self, NO_ADDRESS};

impl Options {
    /// Refuses options with which a takeover would fail. Returns the reason to wait, if the node must not be used yet.
    pub fn check_attachment(&self) -> anyhow::Result<Option<Wait>> {
        match self.dry_run() {
            Ok(attempt) => attempt.attach(),
            // Only warn if the stored options alone fail too, as in a script without the credentials for the archive.
            Err(error) if self.with_only_directory().dry_run().is_err() => {
                log::warn(format_args!("this process cannot take the node over: {error:#}"));
                Ok(None)
            }
            Err(error) => Err(error).classify(ErrorKind::InvalidOption),
        }
    }

    /// Fails unless connections to the node's address would arrive in this process. A successful bind is not proof,
    /// since any container can bind `0.0.0.0`.
    pub fn check_listening(&self) -> anyhow::Result<()> {
        let attempt = Attempt::to_attach(self)?;
        let plan = attempt.plan();
        if plan.address == NO_ADDRESS {
            return Ok(());
        }
        let listener = plan.listen()?;
        if plan.bind == plan.address {
            return Ok(());
        }
        let nonce = getrandom::u64().map_err(std::io::Error::other)?.to_le_bytes();
        let dial = |place| TcpStream::connect_timeout(&place, LOCAL_TIMEOUT)?.write_all(&nonce);
        let has_nonce = |mut caller: TcpStream| {
            let mut found = [0; 8];
            caller.set_nonblocking(false)?;
            caller.set_read_timeout(Some(LOCAL_TIMEOUT))?;
            caller.read_exact(&mut found).map(|()| found == nonce)
        };
        listener.set_nonblocking(true)?;
        // Poll for the connection, since a proxy may delay it.
        let arrives = |_| {
            dqlite_wire::pause(LOCAL_TIMEOUT / 20);
            listener.incoming().map_while(Result::ok).any(|caller| has_nonce(caller).unwrap_or(false))
        };
        let is_sent = with_port(&plan.address).to_socket_addrs()?.any(|place| dial(place).is_ok());
        ensure!(is_sent && (0..20).any(arrives), "{} does not lead to this process", plan.address);
        Ok(())
    }

    fn dry_run(&self) -> anyhow::Result<Attempt> {
        let attempt = Attempt::to_attach(self)?;
        let plan = attempt.plan();
        restore_source::check(plan)?;
        for place in plan.places() {
            let option = if plan.settings.options.text(&METRICS) == Some(place) {
                "--metrics"
            } else {
                "--address or --bind"
            };
            addresses::check(option, &[place.to_owned()])?;
        }
        for path in plan.settings.options.paths(&EXTENSION) {
            let with_suffix = |_| File::open(format!("{path}{}", std::env::consts::DLL_SUFFIX));
            File::open(path)
                .or_else(with_suffix)
                .with_context(|| format!("--extension: cannot load {path}"))?;
        }
        Ok(attempt)
    }

    fn with_only_directory(&self) -> Self {
        let settings = Settings { data: self.settings.data.clone(), ..Settings::default() };
        Self { config: None, settings, ..*self }
    }
}
