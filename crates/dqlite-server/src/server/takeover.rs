//! Checks for a process that attaches to a running node, and may take over later. None changes the directory.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use anyhow::{Context, ensure};
use dqlite_protocol::report::item;
use dqlite_settings::{EXTENSION, METRICS};
use dqlite_wire::with_port;

use super::{Options, Plan, Purpose, listen, restore_source, solitary};
use crate::connect::local;
use crate::error::{Classify, ErrorKind};
use crate::messages::log;
use crate::settings::Settings;
use crate::settings::addresses::{self, NO_ADDRESS};

/// Limit for each step of a connection to the own machine.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(1);

impl Options {
    /// Refuses options with which a takeover would fail. Returns the reason to wait, if the node must not be used yet.
    pub fn check_attachment(&self) -> anyhow::Result<Option<&'static str>> {
        let plan = match self.rehearse() {
            Ok(plan) => plan,
            // The stored options are the cause, as in a script without the credentials for the archive.
            Err(error) if self.with_only_directory().rehearse().is_err() => {
                log::warn(format_args!("this process cannot take the node over: {error:#}"));
                return Ok(None);
            }
            Err(error) => return Err(error).classify(ErrorKind::InvalidOption),
        };
        let had_no_address = plan.relocation.as_ref().is_some_and(|it| it.from == NO_ADDRESS);
        if had_no_address && solitary::own_view(&plan).is_some() && !has_databases(&plan).unwrap_or(false) {
            return Ok(Some(
                "another process runs an empty node without peers there: end it, so that this one can join",
            ));
        }
        solitary::check_peers(&plan).map(|()| None)
    }

    /// Fails unless connections to the node's address would arrive in this process. Any container can bind `0.0.0.0`.
    pub fn check_listening(&self) -> anyhow::Result<()> {
        let plan = Plan::for_purpose(self, Purpose::Rehearsal)?;
        let listener = (plan.address != NO_ADDRESS).then(|| listen(&plan)).transpose()?;
        let Some(listener) = listener.filter(|_| plan.bind != plan.address) else { return Ok(()) };
        let nonce = getrandom::u64().map_err(std::io::Error::other)?.to_le_bytes();
        let dial = |place| TcpStream::connect_timeout(&place, LOCAL_TIMEOUT)?.write_all(&nonce);
        let has_nonce = |mut caller: TcpStream| {
            let mut found = [0; 8];
            caller.set_nonblocking(false)?;
            caller.set_read_timeout(Some(LOCAL_TIMEOUT))?;
            caller.read_exact(&mut found).map(|()| found == nonce)
        };
        listener.set_nonblocking(true)?;
        // A proxy may be in between.
        let arrives = |_| {
            dqlite_wire::pause(LOCAL_TIMEOUT / 20);
            listener.incoming().map_while(Result::ok).any(|caller| has_nonce(caller).unwrap_or(false))
        };
        let is_sent = with_port(&plan.address).to_socket_addrs()?.any(|place| dial(place).is_ok());
        ensure!(is_sent && (0..20).any(arrives), "{} does not lead to this process", plan.address);
        Ok(())
    }

    fn rehearse(&self) -> anyhow::Result<Plan> {
        let plan = Plan::for_purpose(self, Purpose::Rehearsal)?;
        restore_source::check(&plan)?;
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
        Ok(plan)
    }

    fn with_only_directory(&self) -> Self {
        let settings = Settings { data: self.settings.data.clone(), ..Settings::default() };
        Self { config: None, settings, ..*self }
    }
}

fn has_databases(plan: &Plan) -> anyhow::Result<bool> {
    let report = local::cluster(&plan.directory)?.leader(LOCAL_TIMEOUT)?.node_report()?;
    Ok(report.get(item::DATABASES).is_some_and(|names| !names.is_empty()))
}
