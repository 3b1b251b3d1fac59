//! Verifies a running cluster: each node scrubs its storage, the replicas are compared at one log entry, and an archive is
//! replayed to that entry. The nodes keep the findings, for `status` and the metrics.

mod archive;
mod compare;
mod nodes;
mod outcome;
mod owner;
mod rendezvous;
mod structure;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Args;
use dqlite_formats::protocol::verify::Check;
use dqlite_wire::Role;

use crate::archive::Location;
use crate::connect;
use crate::sources::archive::Access;
use crate::terminal::progress::Progress;
use compare::Comparison;
use nodes::Nodes;
use outcome::Outcome;
use owner::OwnerCheck;
use structure::Structures;

#[derive(Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    cluster: connect::Options,
    /// Also replay and compare this archive: a directory, or s3://BUCKET/PREFIX. TMPDIR needs disk space for the databases
    #[arg(long, value_name = "LOCATION")]
    from: Option<PathBuf>,
    #[command(flatten)]
    access: Access,
    /// Clear the findings about an archive that is no longer used
    #[arg(long, conflicts_with = "from")]
    clear_archive_findings: bool,
    /// Print a JSON object
    #[arg(long)]
    json: bool,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let mut outcome = Outcome::default();
    // Returning the error would exit with 1, which means that there is a finding.
    if let Err(error) = Progress::during("connecting", |progress| verify(options, &mut outcome, progress)) {
        outcome.fail(None, format!("{error:#}"));
    }
    if options.json { outcome.print_json() } else { outcome.print() }?;
    Ok(outcome.exit_code())
}

fn verify(options: &Options, outcome: &mut Outcome, progress: &Progress) -> anyhow::Result<()> {
    ensure!(options.from.is_some() || !options.access.is_given(), "--identity and --timeline need --from");
    ensure!(!options.cluster.is_limited()?, "expected a certificate without limits, such as that of a node");
    let cluster = options.cluster.cluster()?;
    let patience = options.cluster.patience();
    let mut nodes = Nodes::connect(&cluster, patience, outcome)?;
    nodes.scrub(outcome, progress);
    // Recording the storage result sets the time of the last run in the metrics, so a clean result is recorded only
    // once the run is known to be complete.
    let is_damaged = outcome.has_findings();
    if is_damaged {
        nodes.record(Check::Storage, outcome);
    }

    progress.stage("comparing", None);
    let comparison = rendezvous::digests(&mut nodes, patience, outcome).map(|(index, replicas)| {
        let expected = nodes.members().iter().filter(|it| it.role != Role::Spare).count();
        let check = |database: &[u8], holders: &[&str]| {
            progress.stage("checking the structure", None);
            Structures::check(&mut nodes, database, holders)
        };
        Comparison::of(index, &replicas, expected, check, outcome)
    });
    nodes.record(Check::Replicas, outcome);
    // These findings are not stored on the nodes, whose health already reports the conflict while it lasts.
    for (node, conflict) in nodes.conflicts() {
        outcome.add_about_uncompared(node, compare::history_finding(conflict, comparison.as_ref()));
    }

    if let Some(location) = &options.from {
        let owner = OwnerCheck {
            cluster: &cluster,
            history: nodes.timeline(),
            location: Location::name(location),
            identity: options.access.identity_path(),
            patience,
        };
        let source = archive::Source { location, access: &options.access, owner };
        let mut dispute = None;
        let compared = comparison.context("no replica to compare it with");
        match compared.and_then(|expected| source.compare(&expected, &mut dispute, progress)) {
            Ok(Some(findings)) => outcome.add(Check::Archive, None, findings),
            Ok(None) => {}
            Err(error) => outcome.fail(None, format!("the archive: {error:#}")),
        }
        nodes.record(Check::Archive, outcome);
        // The dispute is not stored on the nodes: the archiver reports it, and only while it lasts.
        if let Some(finding) = dispute {
            outcome.add_about_archive(finding);
        }
    } else if options.clear_archive_findings {
        nodes.clear(Check::Archive, outcome);
    }
    if !is_damaged && outcome.is_complete() {
        nodes.record(Check::Storage, outcome);
    }
    nodes.note_earlier_findings(outcome);
    Ok(())
}
