//! Backups, and the nodes that are restored from them.

mod files;
mod hosts;
mod load;
mod manifest;
mod random;
mod sources;

use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;

use tempfile::TempDir;

use super::{first, on, refused, sql, stderr, stdout};
use crate::support::{Node, address, program, run, skip, wait_for};

pub(super) fn names(directory: &Path) -> Vec<String> {
    let mut names: Vec<_> = fs::read_dir(directory)
        .unwrap()
        .map(|file| file.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn a_backup_becomes_a_new_cluster_with_the_same_rows() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    sql(
        &node,
        "CREATE TABLE t(a, b); WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3000) \
                INSERT INTO t SELECT i, randomblob(i % 700) FROM n",
    );
    stdout(&on(&node, "sql", &["a/b", "CREATE TABLE other(x); INSERT INTO other VALUES(7)"]));
    let all = "SELECT rowid, a, quote(b) FROM t ORDER BY rowid";
    let rows = sql(&node, all);

    let backups = place.path().join("backups");
    fs::create_dir(&backups).unwrap();
    let file = backups.join("app.db");
    let folder = backups.join("all");
    stdout(&on(&node, "backup", &["app", file.to_str().unwrap()]));
    assert_eq!(stdout(&on(&node, "backup", &["--all", folder.to_str().unwrap()])), "2 databases\n");
    assert_eq!(
        (names(&backups), names(&folder)),
        (vec!["all".into(), "app.db".into()], vec![".manifest".into(), "a%2fb".into(), "app".into()])
    );
    for path in [&file, &folder.join("app"), &folder.join("a%2fb")] {
        assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o600, "{}", path.display());
    }
    assert_eq!(fs::metadata(&folder).unwrap().permissions().mode() & 0o777, 0o700);
    let missing = backups.join("missing");
    for (database, part) in [("nothing", "no database 'nothing'"), ("", "expected the name of a database")] {
        let text = refused(&on(&node, "backup", &[database, missing.to_str().unwrap()]));
        assert!(text.contains(part) && !missing.exists(), "{text}");
    }

    for (name, source) in
        [("from-file", format!("app={}", file.display())), ("from-all", folder.display().to_string())]
    {
        let data = place.path().join(name);
        stdout(&run(&["restore", "--new", data.to_str().unwrap(), "--address", &address(), &source]));
        let restored = Node::start(&data, &[]);
        assert!(sql(&restored, all) == rows, "{name}");
        sql(&restored, "INSERT INTO t VALUES(1, 2)");
        let other = on(&restored, "sql", &["--format", "csv", "a/b", "SELECT x FROM other"]);
        assert_eq!(other.status.success(), name == "from-all", "{}", stderr(&other));
        restored.stop();
    }
}

#[test]
fn a_database_whose_name_is_too_long_for_a_file_is_in_the_backup_too() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    let [long, longest] = ["x".repeat(250), "/".repeat(504)];
    for name in ["app", &long, &longest] {
        stdout(&on(
            &node,
            "sql",
            &[name, &format!("CREATE TABLE t(a); INSERT INTO t VALUES({})", name.len())],
        ));
    }
    let [backup, data] = ["backup", "data"].map(|name| place.path().join(name).display().to_string());
    assert_eq!(stdout(&on(&node, "backup", &["--all", &backup])), "3 databases\n");
    stdout(&run(&["restore", "--new", &data, "--address", &address(), &backup]));
    let restored = Node::start(Path::new(&data), &[]);
    for name in ["app", &long, &longest] {
        let rows = stdout(&on(&restored, "sql", &["--format", "csv", name, "SELECT a FROM t"]));
        assert_eq!(rows, format!("a\n{}\n", name.len()));
    }
}

#[test]
fn a_backup_replaces_an_older_one_and_nothing_else() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    sql(&node, "CREATE TABLE t(a)");
    let [stub, file] = ["stub", "old.db"].map(|name| place.path().join(name));
    let backup = |to: &Path| on(&node, "backup", &["app", to.to_str().unwrap()]);
    let text = "dqlite://127.0.0.1:1/app\n";
    fs::write(&stub, text).unwrap();
    assert!(refused(&backup(&stub)).contains("expected an older backup"));
    assert_eq!(fs::read_to_string(&stub).unwrap(), text);
    stdout(&backup(&file));
    for kind in ["-wal", "-journal"] {
        // SQLite would take it for a part of the new backup.
        let beside = place.path().join(format!("old.db{kind}"));
        fs::write(&beside, "of the old one").unwrap();
        assert!(refused(&backup(&file)).contains(kind));
        fs::write(&beside, "").unwrap();
        stdout(&backup(&file));
    }
}

#[test]
fn a_backup_of_nothing_replaces_no_older_one() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    let backups = place.path().join("backups");
    let file = place.path().join("app.db");
    let old = backups.join("2024-01-02T030405Z");
    fs::create_dir_all(&old).unwrap();
    rusqlite::Connection::open(&file).unwrap().execute_batch("CREATE TABLE t(a)").unwrap();
    let before = fs::read(&file).unwrap();
    // The program has opened the database, and wrote nothing.
    let mut reader = program();
    reader.args(["sql", "--servers", &node.address, "app"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut reader = reader.spawn().unwrap();
    reader.stdin.as_mut().unwrap().write_all(b"SELECT 1;\n").unwrap();
    reader.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();

    let text = refused(&on(&node, "backup", &["app", file.to_str().unwrap()]));
    assert!(text.contains("'app' has no tables"), "{text}");
    assert!(fs::read(&file).unwrap() == before);
    let text = refused(&on(&node, "backup", &["--all", backups.to_str().unwrap(), "--keep", "1"]));
    assert!(text.contains("the cluster has no databases"), "{text}");
    assert_eq!(names(&backups), ["2024-01-02T030405Z"]);
    drop(reader.stdin.take());
    assert!(reader.wait().unwrap().success());
}

#[test]
fn a_database_that_is_named_like_a_file_of_sqlite_is_in_the_backup_too() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    for name in ["app", "app-shm"] {
        stdout(&on(&node, "sql", &[name, "CREATE TABLE t(a)"]));
    }
    let backup = place.path().join("backup");
    assert_eq!(stdout(&on(&node, "backup", &["--all", backup.to_str().unwrap()])), "2 databases\n");
    // As any program does that opens a file.
    let database = rusqlite::Connection::open(backup.join("app")).unwrap();
    database.execute_batch("PRAGMA journal_mode = WAL; INSERT INTO t VALUES(1)").unwrap();
    drop(database);
    assert_eq!(names(&backup), [".manifest", "app", "app%2dshm"]);
}

#[test]
fn the_nightly_service_writes_a_backup_with_the_nodes_own_configuration() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    sql(&node, "CREATE TABLE t(a)");
    let [config, backups] =
        ["node.toml", "backups"].map(|name| place.path().join(name).display().to_string());
    fs::write(&config, format!("data = '/none'\naddress = '{}'\n", node.address)).unwrap();
    let unit = include_str!("../../../systemd/dqlite-node-backup.service");
    let command = unit.lines().find_map(|line| line.strip_prefix("ExecStart=/usr/bin/dqlite-node ")).unwrap();
    let arguments = command.split(' ').map(|word| match word {
        "/etc/dqlite-node.toml" => &config,
        "/var/lib/dqlite-backup" => &backups,
        "${KEEP}" => "2",
        word => word,
    });
    assert_eq!(stdout(&run(&arguments.collect::<Vec<_>>())), "1 databases\n");
    let [backup] = &names(Path::new(&backups))[..] else { panic!("one backup expected") };
    assert_eq!(names(&Path::new(&backups).join(backup)), [".manifest", "app"]);
}

#[test]
fn sqlite_files_of_any_kind_become_databases() {
    let place = TempDir::new().unwrap();
    let [large_pages, unfinished] = ["large-pages", "unfinished"].map(|name| place.path().join(name));
    let open = |path: &Path| rusqlite::Connection::open(path).unwrap();
    let database = open(&large_pages);
    database.execute_batch("PRAGMA page_size = 8192; CREATE TABLE t(a); INSERT INTO t VALUES(1)").unwrap();
    // Its last row is in the log beside it.
    let writer = open(&unfinished);
    writer.execute_batch("PRAGMA journal_mode = WAL; CREATE TABLE t(a); INSERT INTO t VALUES(2)").unwrap();
    let data = place.path().join("data");
    let sources =
        [("x", &large_pages), ("y", &unfinished)].map(|(name, path)| format!("{name}={}", path.display()));
    let own = address();
    let arguments = ["restore", "--new", data.to_str().unwrap(), "--address", &own, &sources[0], &sources[1]];
    assert!(stdout(&run(&arguments)).starts_with("2 databases; "));
    let node = Node::start(&data, &[]);
    for (name, rows) in [("x", "a\n1\n"), ("y", "a\n2\n")] {
        assert_eq!(stdout(&on(&node, "sql", &["--format", "csv", name, "SELECT a FROM t"])), rows);
    }
}

#[test]
fn a_restore_that_was_cancelled_can_be_repeated() {
    let place = TempDir::new().unwrap();
    let database = place.path().join("app.db");
    let data = place.path().join("1");
    let source = format!("app={}", database.display());
    let arguments = ["restore", "--new", data.to_str().unwrap(), "--address", "a:1", &source];
    let other = rusqlite::Connection::open(&database).unwrap();
    other.execute_batch("CREATE TABLE t(a)").unwrap();
    for signal in ["TERM", "KILL"] {
        // It waits for another program, which changes the database.
        other.execute_batch("BEGIN EXCLUSIVE").unwrap();
        let mut restore = program().args(arguments).spawn().unwrap();
        wait_for("the begin of the work", || {
            match fs::read_dir(data.join(".restore")).map(Iterator::count) {
                Ok(1..) => Ok(()),
                found => Err(format!("{found:?}")),
            }
        });
        assert!(
            Command::new("kill").args(["-s", signal, &restore.id().to_string()]).status().unwrap().success()
        );
        assert!(!restore.wait().unwrap().success());
        assert_eq!(data.exists(), signal == "KILL");
        other.execute_batch("COMMIT").unwrap();
    }
    stdout(&run(&arguments));
    assert!(!names(&data).iter().any(|name| name.starts_with('.')), "{:?}", names(&data));
}

#[test]
fn a_restore_takes_no_directory_with_a_part_of_a_node() {
    let place = TempDir::new().unwrap();
    let node = first(&place);
    let database = place.path().join("app.db");
    let data = node.directory.clone();
    node.stop();
    // As after a first start that was interrupted.
    fs::write(data.join("server-info"), "").unwrap();
    fs::write(data.join("node-store"), "").unwrap();
    rusqlite::Connection::open(&database).unwrap().execute_batch("CREATE TABLE t(a)").unwrap();
    let source = format!("app={}", database.display());
    let output = run(&["restore", "--new", data.to_str().unwrap(), "--address", "a:1", &source]);
    assert!(refused(&output).contains("expected an empty directory, found files"));
}

#[test]
fn the_directory_of_another_user_is_left_as_it_is() {
    let place = TempDir::new().unwrap();
    let database = place.path().join("app.db");
    let data = place.path().join("data");
    let empty = place.path().join("empty");
    rusqlite::Connection::open(&database).unwrap().execute_batch("CREATE TABLE t(a)").unwrap();
    let source = format!("app={}", database.display());
    let restore =
        |target: &Path| run(&["restore", "--new", target.to_str().unwrap(), "--address", "a:1", &source]);
    stdout(&restore(&data));
    fs::create_dir(&empty).unwrap();
    let before = names(&data);
    for path in [&empty, &data, &data.join("info.yaml")] {
        if chown(path, Some(1), None).is_err() {
            return skip("directories of another user", "only root can give files away");
        }
    }
    assert!(refused(&restore(&empty)).contains("sudo -u '#1'"));
    assert!(refused(&run(&["recover", data.to_str().unwrap()])).contains("sudo -u '#1'"));
    assert!(refused(&run(&["--data", data.to_str().unwrap()])).contains("sudo -u '#1'"));
    assert_eq!((names(&empty), names(&data)), (vec![], before));
}

#[test]
fn a_restore_that_cannot_succeed_says_why_and_leaves_nothing() {
    let place = TempDir::new().unwrap();
    let [letter, empty, damaged] = ["letter", "empty", "damaged"].map(|name| place.path().join(name));
    fs::write(&letter, "Dear reader").unwrap();
    fs::write(&empty, "").unwrap();
    let rows = "CREATE TABLE t(a); INSERT INTO t VALUES(zeroblob(9000))";
    rusqlite::Connection::open(&damaged).unwrap().execute_batch(rows).unwrap();
    let file = fs::OpenOptions::new().write(true).open(&damaged).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, &[0xff; 4096], 4096).unwrap();
    let backup = place.path().join("backup");
    fs::create_dir(&backup).unwrap();
    let source = |path: &Path| format!("app={}", path.display());
    let refused = |data: &Path, source: &str, text: &str| {
        let found = refused(&run(&["restore", "--new", data.to_str().unwrap(), "--address", "a:1", source]));
        assert!(found.contains(text) && found.lines().count() == 1, "'{text}' expected: {found}");
    };
    let data = place.path().join("data");
    for (source, text) in [
        (source(&letter), "letter: expected an SQLite database: file is not a database"),
        (source(&empty), "empty: expected an SQLite database"),
        (source(&damaged), "damaged: "),
        (source(&place.path().join("none")), "none: No such file"),
        (letter.display().to_string(), "the name of a database and its file"),
        (backup.display().to_string(), "backup: expected a backup, found an empty directory"),
    ] {
        refused(&data, &source, text);
        assert!(!data.exists(), "{source}");
    }
    let good = place.path().join("good");
    rusqlite::Connection::open(&good).unwrap().execute_batch(rows).unwrap();
    let node = first(&place);
    let before = names(&node.directory);
    refused(&node.directory, &source(&good), "expected an empty directory");
    assert_eq!(names(&node.directory), before);
    let closed = place.path().join("closed");
    fs::create_dir(&closed).unwrap();
    fs::set_permissions(&closed, fs::Permissions::from_mode(0o500)).unwrap();
    refused(&closed, &source(&good), "writ");
    assert_eq!(names(&closed), [""; 0]);
}

/// Sends the first half of a database of two pages to each client, in parts or as the C library does it, and hands it on.
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn half_a_backup(in_parts: bool, then: impl Fn(TcpStream) + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut text = address.clone().into_bytes();
    text.resize((text.len() + 1).next_multiple_of(8), 0);
    let header = |kind: u8, words: usize| {
        [&u32::try_from(words).unwrap().to_le_bytes()[..], &[kind, 0, 0, 0]].concat()
    };
    let leader = [header(1, 1 + text.len() / 8), 1u64.to_le_bytes().to_vec(), text].concat();
    let number = |value: u64| value.to_le_bytes().to_vec();
    let name = b"app\0\0\0\0\0".to_vec();
    // The welcome says whether the server has extensions.
    let cut = match in_parts {
        true => {
            [header(2, 2), number(0), number(1), header(65, 514), name, number(0), vec![1; 4096]].concat()
        }
        false => {
            let file = [header(9, 2000), number(2), name, number(8192), vec![1; 4096]].concat();
            [header(2, 1), number(0), file].concat()
        }
    };
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            // The client may have what it wants already.
            let _ = stream.write_all(&[&leader[..], &cut].concat());
            then(stream);
        }
    });
    address
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn a_server_that_breaks_off_or_sends_nonsense_leaves_no_backup() {
    let place = TempDir::new().unwrap();
    for in_parts in [false, true] {
        // Closed with unread requests, the connection would lose what is on its way.
        let close = |mut stream: TcpStream| {
            // The client may have gone.
            let _ = stream.shutdown(Shutdown::Write);
            std::thread::spawn(move || std::io::copy(&mut stream, &mut std::io::sink()));
        };
        let address = half_a_backup(in_parts, close);
        let file = place.path().join("app.db");
        let output = run(&["backup", "--servers", &address, "app", file.to_str().unwrap()]);
        assert!(refused(&output).contains("the backup was interrupted"), "{}", stderr(&output));
        assert_eq!(names(place.path()), [""; 0]);
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn a_large_database_is_finished_only_when_the_server_has_sent_all_others() {
    let part = |name: &[u8; 8], offset: u64, bytes: u32| {
        let head = [&(2 + bytes / 8).to_le_bytes()[..], &[65, 0, 0, 0], name, &offset.to_le_bytes()];
        [head.concat(), vec![1; bytes as usize]].concat()
    };
    let address = half_a_backup(true, move |mut stream| {
        let rest = [part(b"app\0\0\0\0\0", 4096, 33 << 20), part(b"next\0\0\0\0", 0, 4096)];
        stream.write_all(&rest.concat()).and_then(|()| stream.shutdown(Shutdown::Write)).unwrap();
        std::thread::spawn(move || std::io::copy(&mut stream, &mut std::io::sink()));
    });
    let place = TempDir::new().unwrap();
    let output = run(&["backup", "--servers", &address, "--all", place.path().join("all").to_str().unwrap()]);
    // Not that the first one is no database.
    assert!(refused(&output).contains("the backup was interrupted"), "{}", stderr(&output));
}

#[test]
fn a_backup_that_is_cancelled_leaves_nothing_and_takes_along_what_a_killed_one_left() {
    let place = TempDir::new().unwrap();
    let clients = Mutex::new(Vec::new());
    let address = half_a_backup(true, move |client| clients.lock().unwrap().push(client));
    let file = place.path().join("app.db");
    let arguments = ["backup", "--servers", &address, "app", file.to_str().unwrap()];
    for (signal, left) in [("KILL", 1), ("KILL", 1), ("TERM", 0)] {
        let mut backup = program().args(arguments).stderr(Stdio::piped()).spawn().unwrap();
        wait_for("the beginning of the file", || {
            let open =
                fs::read_dir(format!("/proc/{}/fd", backup.id())).map_err(|error| error.to_string())?;
            let is_backup = |fd: PathBuf| fs::read_link(fd).is_ok_and(|file| file.ends_with("database"));
            let writes = open.flatten().any(|fd| is_backup(fd.path()));
            if writes { Ok(()) } else { Err("nothing is written".to_owned()) }
        });
        let sent = Command::new("kill").args(["-s", signal, &backup.id().to_string()]).status();
        assert!(sent.unwrap().success() && !backup.wait().unwrap().success());
        assert_eq!(names(place.path()).len(), left);
    }
}
