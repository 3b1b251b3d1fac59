//! Loads an SQLite file into a running cluster: one transaction replaces all pages of a database.

mod c_members;

use std::fs::{File, Permissions};
use std::io::Seek;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use dqlite_formats::btree::header;
use dqlite_formats::protocol::code::NOT_AUTHORIZED;
use dqlite_wire::load::{HAS_TABLES, Load};
use dqlite_wire::{Cluster, CommitId, Connection, Error, PageSet, Value};

use crate::sources::import::{self, Import};
use crate::terminal::cancel::until_signal;
use crate::terminal::progress::Progress;
use crate::terminal::{print, print_error};
use crate::{connect, sqlite};
use c_members::CMembers;

/// How many times to send the file if the leader is lost before committing it. The load itself may cause those
/// failures.
const ATTEMPTS_MAX: usize = 3;

/// The pause before a leader that has just failed may be asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

const IN_DOUBT: &str = "the database is either unchanged or completely replaced: check which, or repeat the command \
                        with --replace";

/// Printed after `--replace`. Revisions and row IDs may go backwards, which programs with a cache do not notice.
const RESTART: &str =
    "restart all programs that cache this data, such as Kubernetes, or they may give wrong answers";

#[derive(Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    cluster: connect::Options,
    /// Replace a database that has tables; all its content is lost. Then restart programs that cache its data
    #[arg(long)]
    replace: bool,
    /// Skip PRAGMA quick_check, which is run if a member may use the C library. From 1.18.3 on, that library cannot restart
    /// with a database that fails it
    #[arg(long)]
    no_quick_check: bool,
    /// The database to create or replace
    database: String,
    /// The SQLite file, which is only read
    file: PathBuf,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    dqlite_wire::check_name(options.database.as_bytes())?;
    let bytes = import::source_bytes(&options.file)?;
    let target = Target {
        cluster: options.cluster.cluster()?,
        patience: options.cluster.patience(),
        database: options.database.clone(),
        replace: options.replace,
    };
    let failed = || format!("cannot load {} into '{}'", options.file.display(), options.database);
    let bytes = Progress::during("connecting", |progress| {
        let old_encoding = encoding(target.begin(bytes).with_context(failed)?.0);
        let c_members = if options.no_quick_check {
            CMembers::default()
        } else {
            target.c_members().with_context(failed)?
        };
        let private = Permissions::from_mode(0o700);
        let place = tempfile::Builder::new().prefix("dqlite-load.").permissions(private).tempdir();
        let place = place.context("cannot make a temporary directory: set TMPDIR")?;
        let (file, new_encoding) = prepare(&options.file, bytes, place.path(), c_members, progress)?;
        // So a kill leaves no copy. NFS refuses this while the file is open, and then the drop of `place` deletes it.
        let _ = std::fs::remove_dir_all(place.path());
        let shown = progress.clone();
        let sent = until_signal(move || Ok(target.send(file, &shown)));
        let bytes = sent.map_err(|_| anyhow!("cancelled; {IN_DOUBT}"))?.with_context(failed)?;
        if options.replace && old_encoding.is_some_and(|old| old != new_encoding.as_bytes()) {
            progress.note(format_args!(
                "the text encoding is {new_encoding} now: connected clients must reconnect"
            ));
        }
        anyhow::Ok(bytes)
    })?;
    print(format_args!("{bytes} bytes loaded"))?;
    if options.replace {
        print_error(format_args!("dqlite-node: {RESTART}"));
    }
    Ok(ExitCode::SUCCESS)
}

/// The text encoding of the open database, unless it is damaged. SQLite keeps it for the life of a connection.
fn encoding(mut leader: Connection) -> Option<Vec<u8>> {
    match leader.query("PRAGMA encoding").ok()?.next_row().ok()??.pop()? {
        Value::Text(text) => Some(text),
        _ => None,
    }
}

/// Makes a checked copy of `source` in `place`, with the cluster's page size. Returns it as an open file, with its text
/// encoding.
fn prepare(
    source: &Path,
    bytes: u64,
    place: &Path,
    c_members: CMembers,
    progress: &Progress,
) -> anyhow::Result<(File, &'static str)> {
    let source = source.to_owned();
    let copy = place.join("database");
    let progress = progress.clone();
    until_signal(move || {
        progress.stage("copying", Some(bytes));
        let import = Import::copy(&source, copy, &progress)?;
        progress.stage("checking", Some(bytes));
        if let Some(flaw) = import.prepare(&progress)? {
            bail!("{}: {flaw}", source.display());
        }
        c_members.check(import.path(), &progress).with_context(|| source.display().to_string())?;
        Ok((File::open(import.path())?, header::encoding(&sqlite::read_header(import.path())?)))
    })
}

/// The database that gets the file.
struct Target {
    cluster: Cluster,
    patience: Duration,
    database: String,
    replace: bool,
}

impl Target {
    /// Sends the file until a leader has committed it; returns its length.
    fn send(&self, mut file: File, progress: &Progress) -> anyhow::Result<u64> {
        let load = Load { bytes: file.metadata()?.len(), replace: self.replace };
        for _ in 0..ATTEMPTS_MAX {
            let (leader, before) = self.begin(load.bytes)?;
            let mut id = CommitId::default();
            getrandom::fill(&mut id).map_err(|error| anyhow!("no random numbers: {error}"))?;
            file.rewind()?;
            progress.stage("sending", Some(load.bytes));
            match leader.load(id, load, &mut progress.reading(&file)) {
                Ok(()) => return Ok(load.bytes),
                Err(error) if error.is_in_doubt() => {
                    progress.stage("waiting for the next leader", None);
                    let outcome = self.is_committed(id, &before);
                    if outcome
                        .map_err(|unknown| anyhow!("the leader was lost, and {unknown:#}; {IN_DOUBT}"))?
                    {
                        return Ok(load.bytes);
                    }
                }
                Err(error) if error.is_not_leader() => {}
                Err(error) => return Err(explained(error)),
            }
        }
        bail!("{ATTEMPTS_MAX} leaders were lost before they had committed it; the database is unchanged")
    }

    /// Connects to a leader that would take a file of this length now.
    fn begin(&self, bytes: u64) -> anyhow::Result<(Connection, PageSet)> {
        let load = Load { bytes, replace: self.replace };
        self.ask_leader(|leader| leader.check_load(load))
    }

    fn c_members(&self) -> anyhow::Result<CMembers> {
        let (leader, members) = self.ask_leader(Connection::servers)?;
        CMembers::find(&self.cluster, &leader, members)
    }

    /// Whether a load whose answer was lost has succeeded. If not, it never will.
    fn is_committed(&self, id: CommitId, before: &PageSet) -> anyhow::Result<bool> {
        Ok(self.ask_leader(|leader| leader.commit_outcome(id, before.applied, Some(before.identity)))?.1)
    }

    /// Opens the database on the leader and sends a request that changes nothing. Retries if the leader is lost.
    fn ask_leader<T>(
        &self,
        ask: impl Fn(&mut Connection) -> Result<T, Error>,
    ) -> anyhow::Result<(Connection, T)> {
        let begun = Instant::now();
        loop {
            let mut leader = connect::leader(&self.cluster, self.patience)?;
            let answer = match leader.offers_load() {
                Ok(offers) => {
                    let place = leader.address();
                    ensure!(offers, "the leader at {place} runs the C library, which cannot load");
                    leader.open(&self.database).and_then(|()| ask(&mut leader))
                }
                Err(error) => Err(error),
            };
            match answer {
                Ok(answer) => return Ok((leader, answer)),
                Err(error)
                    if (error.is_in_doubt() || error.is_not_leader()) && begun.elapsed() < self.patience =>
                {
                    dqlite_wire::pause(RETRY_PAUSE);
                }
                Err(error) => return Err(explained(error)),
            }
        }
    }
}

/// Adds what the user can do about a refusal.
fn explained(error: Error) -> anyhow::Error {
    match error {
        Error::Refused { code: HAS_TABLES, text } => anyhow!("{text}: add --replace to overwrite it"),
        Error::Refused { code: NOT_AUTHORIZED, text } => {
            anyhow!("{text}: a load needs a machine's certificate, not a client's")
        }
        other => other.into(),
    }
}
