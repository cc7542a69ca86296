//! The format of a backup repository, with its writer and its reader.
