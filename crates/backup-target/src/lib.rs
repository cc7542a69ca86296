//! Where the objects of a backup repository are stored.
