//! Which archive a new cluster is restored from: `--restore-from`, or with `--restore-if-empty` the node's own.

use std::path::Path;

use anyhow::{Context, ensure};
use dqlite_formats::settings::{
    ARCHIVE, ARCHIVE_RECIPIENT, RESTORE_FROM, RESTORE_IDENTITY, RESTORE_IF_EMPTY, Setting,
};

use super::Plan;
use crate::archive::{Location, optional};
use crate::messages::log;
use crate::settings::Options;

/// The name of the option that asks for a restore, if one does.
pub fn option(options: &Options) -> Option<&'static str> {
    if is_foreign(options) {
        Some("restore-from")
    } else if options.is_on(&RESTORE_IF_EMPTY) {
        Some("restore-if-empty")
    } else {
        None
    }
}

/// Whether another cluster's archive is named.
pub fn is_foreign(options: &Options) -> bool {
    unless_off(options, &RESTORE_FROM).is_some()
}

/// The locations to restore from, in order; the first with data is used. The cluster's own archive comes first, since
/// it has the later commits.
pub fn places(options: &Options) -> impl Iterator<Item = &str> {
    own(options).into_iter().chain(unless_off(options, &RESTORE_FROM))
}

/// The location that the node archives to.
pub fn archive(options: &Options) -> Option<&str> {
    unless_off(options, &ARCHIVE)
}

/// The cluster's own archive, if that is to be restored.
pub fn own(options: &Options) -> Option<&str> {
    if options.is_on(&RESTORE_IF_EMPTY) { archive(options) } else { None }
}

/// The absolute path of `--restore-identity`, so that it works in a command from any directory.
pub fn identity_path(options: &Options) -> Option<String> {
    let path = std::path::absolute(options.text(&RESTORE_IDENTITY)?).ok()?;
    path.to_str().map(str::to_owned)
}

/// Checks the options at each start, so that a mistake shows before the disks are lost.
pub fn check(plan: &Plan) -> anyhow::Result<()> {
    let options = &plan.settings.options;
    let is_empty = plan.start.is_first();
    let identity = options.text(&RESTORE_IDENTITY);
    // A key given in place of a file name would be saved in the data directory, and logged.
    let is_secret = identity.is_some_and(|it| it.contains("AGE-SECRET-KEY-"));
    ensure!(!is_secret, "--restore-identity: expected the name of a file, found a secret key");
    if let Some(from) = unless_off(options, &RESTORE_FROM) {
        ensure!(
            !unless_off(options, &ARCHIVE).is_some_and(|own| Location::is_same(from, own)),
            "--restore-from: expected another location than --archive, found {from}: give this cluster an archive \
             of its own, or use --restore-if-empty to continue that one"
        );
        // A node with data needs neither that archive nor its credentials.
        if is_empty {
            Location::parse(from.as_ref()).context("--restore-from")?;
        }
    }
    if options.is_on(&RESTORE_IF_EMPTY) {
        ensure!(
            plan.archive.is_some() || is_foreign(options) || !is_empty,
            "--restore-if-empty: expected --archive LOCATION"
        );
        if unless_off(options, &ARCHIVE_RECIPIENT).is_some() && identity.is_none() {
            log::warn("--restore-if-empty cannot read the encrypted archive without --restore-identity FILE");
        }
    }
    if let Some(Err(error)) = identity.map(|file| check_identity(options, Path::new(file))) {
        log::warn(format_args!("--restore-identity would not work in a restore: {error:#}"));
    }
    Ok(())
}

/// Fails unless the file has a key for what this node archives. With only `--restore-from`, the key is for another
/// archive and need not match.
fn check_identity(options: &Options, file: &Path) -> anyhow::Result<()> {
    let keys = optional::read_identities(file)?;
    let is_for_own = options.is_on(&RESTORE_IF_EMPTY) || !is_foreign(options);
    if is_for_own && let Some(recipients) = unless_off(options, &ARCHIVE_RECIPIENT) {
        let sample = optional::parse_recipients(recipients)?.encrypt(&[])?;
        ensure!(keys.decrypt(&sample).is_ok(), "{} does not match --archive-recipient", file.display());
    }
    Ok(())
}

fn unless_off<'a>(options: &'a Options, setting: &Setting) -> Option<&'a str> {
    options.text(setting).filter(|it| *it != "off")
}
