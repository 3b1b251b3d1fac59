//! The subcommands. None imports another: shared code is in the crate's lower layers.

pub mod archive;
pub mod backup;
pub mod cancel;
pub mod certificate;
pub mod changes;
pub mod check;
pub mod confirm;
pub mod export;
pub mod history;
pub mod load;
pub mod manual;
pub mod members;
pub mod recover;
pub mod renumber;
pub mod restore;
pub mod sql;
pub mod status;
pub mod top;
pub mod verify;
