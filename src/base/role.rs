//! Roles of nodes. The numbers differ between the client protocol and the log (client: 0 voter, 1 stand-by, 2
//! spare; log: 0 stand-by, 1 voter, 2 spare), so they exist in codecs only.

pub use dqlite_formats::cluster::Role;
