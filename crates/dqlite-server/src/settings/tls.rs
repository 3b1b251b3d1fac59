//! The certificate of this machine, as the command line and the configuration name it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::bail;
use clap::Args;
use dqlite_wire::tls::{Files, Identity, Secured};
use dqlite_wire::{Connector, Tcp};
use serde::{Deserialize, Serialize};

use crate::messages::remark;

/// How the program proves itself to the cluster, and the cluster to it.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[group(skip)]
pub struct Options {
    /// The certificate that nodes and clients present to each other; with its key it grants full access, unless it is a client's
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    cert: Option<PathBuf>,
    /// The key of the certificate
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<PathBuf>,
    /// The CAs or individual certificates to trust; defaults to the --cert file
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    ca: Option<PathBuf>,
}

impl Options {
    /// Each option with its name.
    pub fn paths(&self) -> [(&'static str, &Option<PathBuf>); 3] {
        [("cert", &self.cert), ("key", &self.key), ("ca", &self.ca)]
    }

    /// Whether no file is named.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Makes the paths independent of the current directory.
    pub fn make_absolute(&mut self) -> io::Result<()> {
        for path in [&mut self.cert, &mut self.key, &mut self.ca].into_iter().flatten() {
            *path = std::path::absolute(&path)?;
        }
        Ok(())
    }

    /// Replaces each path for which `locate` returns another.
    pub fn relocate(&mut self, locate: impl Fn(&Path) -> Option<PathBuf>) {
        for path in [&mut self.cert, &mut self.key, &mut self.ca].into_iter().flatten() {
            if let Some(other) = locate(path) {
                *path = other;
            }
        }
    }

    /// Reads the files for a client; `None` where none is named.
    pub fn identity(&self) -> anyhow::Result<Option<Arc<Identity>>> {
        self.files()?.map(|files| Identity::load(files, log).map(Arc::new)).transpose()
    }

    /// As [`Self::identity`], for a node.
    pub fn node_identity(&self) -> anyhow::Result<Option<Arc<Identity>>> {
        self.files()?.map(|files| Identity::load_for_node(files, log).map(Arc::new)).transpose()
    }

    fn files(&self) -> anyhow::Result<Option<Files>> {
        let (cert, key) = match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => (cert.clone(), key.clone()),
            (None, None) if self.ca.is_none() => return Ok(None),
            (None, _) => bail!("--key and --ca require --cert"),
            (_, None) => bail!("--cert requires --key"),
        };
        let ca = self.ca.clone().unwrap_or_else(|| cert.clone());
        Ok(Some(Files { cert, key, ca }))
    }
}

/// Writes a line about certificates to the log.
pub fn log(line: &str) {
    remark(line);
}

/// Makes connections with the certificate, or without TLS where there is none.
pub fn connector(identity: Option<Arc<Identity>>) -> Arc<dyn Connector> {
    match identity {
        Some(identity) => Arc::new(Secured(identity)),
        None => Arc::new(Tcp { to_secure: "give --cert and --key" }),
    }
}
