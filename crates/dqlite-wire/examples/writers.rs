//! Writers that replace random rows, each on a thread; prints their commits per second. For `benches/run tls`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use dqlite_wire::tls::{Files, Identity, Secured};
use dqlite_wire::{Cluster, Connection, Connector, Error, Tcp};

#[expect(clippy::disallowed_methods, reason = "a program has threads of its own")]
fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [writers, seconds, address, tls @ ..] = arguments.as_slice() else {
        bail!("usage: writers COUNT SECONDS ADDRESS [CERT KEY]")
    };
    let connector: Arc<dyn Connector> = match tls {
        [cert, key] => {
            let files = Files { cert: cert.into(), key: key.into(), ca: cert.into() };
            Arc::new(Secured(Arc::new(Identity::load(files, |_| {})?)))
        }
        _ => Arc::new(Tcp { to_secure: "give CERT and KEY" }),
    };
    let cluster = Cluster::new(connector, std::slice::from_ref(address));
    let connections = (0..writers.parse::<u32>()?).map(|_| open(&cluster)).collect::<Result<Vec<_>, _>>()?;
    let time = Duration::try_from_secs_f64(seconds.parse()?)?;
    let end = Instant::now() + time;
    let threads: Vec<_> =
        connections.into_iter().map(|it| std::thread::spawn(move || write(it, end))).collect();
    let mut commits = 0;
    for thread in threads {
        commits += thread.join().map_err(|_| anyhow!("a writer panicked"))??;
    }
    println!("{:.0}", f64::from(commits) / time.as_secs_f64());
    Ok(())
}

fn open(cluster: &Cluster) -> Result<Connection, Error> {
    let mut connection = cluster.leader(Duration::from_secs(10))?;
    connection.open("load")?;
    connection.execute("CREATE TABLE IF NOT EXISTS load(key INTEGER PRIMARY KEY, value BLOB)")?;
    Ok(connection)
}

fn write(mut connection: Connection, end: Instant) -> Result<u32, Error> {
    let statement = connection.prepare("REPLACE INTO load VALUES(abs(random() % 10000), randomblob(100))")?;
    let mut commits = 0;
    while Instant::now() < end {
        connection.execute_prepared(statement)?;
        commits += 1;
    }
    Ok(commits)
}
