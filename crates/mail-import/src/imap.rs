//! Mail on an IMAP server: its folders, what each has, and the mails themselves. Nothing is changed there.
//!
//! | file | idea |
//! | --- | --- |
//! | `server.rs` | `imaps://HOST:PORT` |
//! | `connect.rs` | a connection, and whether the certificate is to be trusted |
//! | `silence.rs` | the time limit on a socket that transfers nothing |
//! | `response.rs` | the syntax of responses |
//! | `connection.rs` | commands, each complete only at its tagged OK |
//! | `login.rs` | passwords, master users and OAuth tokens |
//! | `session.rs` | the commands that list and read |
//! | `folders.rs` | from a server's names to the user's own folders |
//! | `patience.rs` | whether to try again, and after which pause |
//! | `account.rs` | an account that outlasts lost connections, throttling and unreadable items |
//! | `error.rs` | what can go wrong, in words |

mod account;
mod connect;
mod connection;
mod error;
mod folders;
mod login;
mod patience;
mod response;
mod server;
mod session;
mod siblings;
mod silence;

pub use account::{Access, Account, Bodies, FolderList, Listing, Ports};
pub use connect::Fingerprint;
pub use error::{Error, Refusal};
pub use folders::{Folder, Role};
pub use login::{Login, Secret};
pub use server::Server;
pub use session::{Detail, Listed, Message, State};
