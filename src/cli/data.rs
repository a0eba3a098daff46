//! Commands that save, load or remove stored data.

pub mod backup;
pub mod compact;
pub mod directory_owner;
pub mod export;
pub mod file_argument;
pub mod import;
pub mod restore;
pub mod retention;
