//! Where an archive's objects are. Their names are relative paths, with `/` between folders.

mod directory;
#[cfg(feature = "s3")]
mod http;
#[cfg(feature = "s3")]
mod s3;

pub use directory::Directory;
#[cfg(feature = "s3")]
pub use s3::S3;

/// Objects that are written once. An error means that the store does not work now, and names the object.
pub trait Store: Send + Sync {
    /// Creates an object, whole and durably, unless one has this name. Returns whether it did. After an error the object
    /// may exist.
    fn create(&self, name: &str, bytes: &[u8]) -> anyhow::Result<bool>;

    /// The first `limit` bytes of an object, or `None` if it does not exist.
    fn read(&self, name: &str, limit: usize) -> anyhow::Result<Option<Vec<u8>>>;

    /// The objects and folders directly in a folder, by their last component. The top folder is `""`.
    fn list(&self, folder: &str) -> anyhow::Result<Vec<String>>;

    /// Deletes objects, which need not exist.
    fn delete(&self, names: &[String]) -> anyhow::Result<()>;

    /// The path or URL of an object or folder, for messages.
    fn describe(&self, name: &str) -> String;
}
