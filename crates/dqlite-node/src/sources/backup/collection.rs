//! A directory of backups, each named after its time, of which the newest are kept.

use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use time::{Duration, OffsetDateTime};

use super::UNFINISHED;
use crate::files::{self, parent, sync_names};
use crate::sqlite;

/// The ending of a backup that has a damaged database. It is neither counted nor deleted.
const DAMAGED: &str = ".damaged";

/// Adds a backup, which `write` makes, and returns its path with the damage that `write` has found. Only a backup without
/// damage causes the oldest ones beyond `keep` to be deleted.
pub fn add(
    directory: &Path,
    keep: u16,
    write: impl FnOnce(&Path) -> anyhow::Result<Vec<String>>,
) -> anyhow::Result<(PathBuf, Vec<String>)> {
    let place = directory.display();
    let failed = || format!("{place}: cannot write there");
    match DirBuilder::new().mode(0o700).create(directory) {
        Ok(()) => sync_names(parent(directory)).with_context(failed)?,
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error).with_context(failed),
        Err(_) => {}
    }
    let lock = File::open(directory).with_context(failed)?;
    lock.try_lock()
        .map_err(|_| anyhow!("{place}: another backup is being written there: wait for it to finish"))?;
    let unfinished = directory.join(UNFINISHED);
    remove(&unfinished)?;
    DirBuilder::new().mode(0o700).create(&unfinished).with_context(failed)?;
    let name = name(OffsetDateTime::now_utc());
    let added = write(&unfinished.join(&name)).and_then(|damage| {
        let path = directory.join(if damage.is_empty() { name.clone() } else { format!("{name}{DAMAGED}") });
        fs::rename(unfinished.join(&name), &path).with_context(failed)?;
        sync_names(directory)?;
        if damage.is_empty() {
            prune(directory, &unfinished, &name, keep.into())?;
        }
        Ok((path, damage))
    });
    let removed = remove(&unfinished);
    added.and_then(|added| removed.map(|()| added))
}

/// The ending for the damaged backup of one database. It has the time, so that no file of the user is replaced.
pub fn damaged_ending() -> String {
    format!(".{}{DAMAGED}", name(OffsetDateTime::now_utc()))
}

/// The newest backup in a directory that [`add`] fills; `None` for any other directory.
///
/// Fails if the choice is ambiguous: the directory also contains databases, the newest backup is damaged, or one of
/// several backups is dated in the future.
pub fn newest_backup(directory: &Path) -> anyhow::Result<Option<PathBuf>> {
    let paths =
        fs::read_dir(directory)?.map(|found| Ok(found?.path())).collect::<std::io::Result<Vec<_>>>()?;
    let backups = paths.iter().filter(|path| path.is_dir()).filter_map(|path| path.file_name()?.to_str());
    let backups: Vec<_> =
        backups.filter(|name| is_name(name.strip_suffix(DAMAGED).unwrap_or(name))).collect();
    let Some(newest) = backups.iter().copied().max() else { return Ok(None) };
    if newest.ends_with(DAMAGED) {
        let intact = backups.iter().filter(|name| is_name(name)).max();
        let hint = intact.map(|name| format!(", such as the last intact one, {name}")).unwrap_or_default();
        bail!("expected an intact newest backup, found {newest}: name one backup{hint}");
    }
    if let Some(other) = paths.iter().find(|path| sqlite::is_database(path)) {
        bail!("expected backups or databases, found both {newest} and {}: name one backup", other.display());
    }
    let is_past = *newest <= *name(OffsetDateTime::now_utc().saturating_add(Duration::DAY));
    ensure!(
        is_past || backups.len() == 1,
        "{newest} is in the future, so a clock was wrong: name one backup"
    );
    Ok(Some(directory.join(newest)))
}

/// Deletes the oldest backups until `keep` remain. The `new` one is always kept, even if a wrong clock gave others
/// later names.
fn prune(directory: &Path, unfinished: &Path, new: &str, keep: usize) -> anyhow::Result<()> {
    let names =
        fs::read_dir(directory)?.map(|found| Ok(found?.file_name().into_string().unwrap_or_default()));
    let mut names = names.collect::<std::io::Result<Vec<_>>>()?;
    names.retain(|name| is_name(name) && name != new);
    names.sort();
    for old in names.iter().rev().skip(keep.saturating_sub(1)) {
        // Move the backup aside first, so that a half-deleted one cannot look complete.
        let aside = unfinished.join(old);
        fs::rename(directory.join(old), &aside).with_context(|| format!("{old}: cannot delete it"))?;
        remove(&aside)?;
    }
    Ok(())
}

fn remove(directory: &Path) -> anyhow::Result<()> {
    files::remove(directory).with_context(|| format!("cannot delete {}", directory.display()))
}

/// A backup's name. Names sort by time, and have no colons, so that they can be passed to `scp`.
fn name(now: OffsetDateTime) -> String {
    let date = now.date();
    let time = now.time();
    format!(
        "{:04}-{:02}-{:02}T{:02}{:02}{:02}Z",
        date.year(),
        u8::from(date.month()),
        date.day(),
        time.hour(),
        time.minute(),
        time.second()
    )
}

/// Whether the name has the form of a backup's. Nothing else is ever deleted.
fn is_name(name: &str) -> bool {
    const FORM: &[u8] = b"0000-00-00T000000Z";
    let fits = |(byte, form): (u8, &u8)| if *form == b'0' { byte.is_ascii_digit() } else { byte == *form };
    name.len() == FORM.len() && name.bytes().zip(FORM).all(fits)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let found =
            fs::read_dir(directory).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
        let mut found: Vec<_> = found.collect();
        found.sort();
        found
    }

    #[test]
    fn the_newest_are_kept_with_whatever_else_is_there() {
        let place = tempfile::tempdir().unwrap();
        let directory = place.path().join("backups");
        for old in ["2024-01-02T030405Z", "2023-01-02T030405Z", "2024-01-02T030405Z.keep", ".unfinished"] {
            fs::create_dir_all(directory.join(old)).unwrap();
            fs::write(directory.join(old).join("app"), "").unwrap();
        }
        let make = |new: &Path| Ok(fs::create_dir(new).map(|()| Vec::new())?);
        add(&directory, 2, make).unwrap();
        let found = names(&directory);
        assert_eq!(found[..2], ["2024-01-02T030405Z", "2024-01-02T030405Z.keep"]);
        assert!(found.len() == 3 && is_name(&found[2]), "{found:?}");

        // Once the clock went ahead.
        fs::remove_dir(directory.join(&found[2])).unwrap();
        fs::create_dir(directory.join("9024-01-02T030405Z")).unwrap();
        add(&directory, 1, make).unwrap();
        let found = names(&directory);
        assert!(found.len() == 2 && found[1].starts_with("20"), "the new one stays: {found:?}");

        add(&directory, 1, |_| Err(anyhow!("it broke off"))).unwrap_err();
        assert_eq!(names(&directory), found, "a backup that fails costs no other");
        let _other = File::open(&directory).unwrap();
        _other.try_lock().unwrap();
        assert!(add(&directory, 1, make).unwrap_err().to_string().contains("another backup"));
    }
}
