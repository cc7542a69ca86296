//! The stores of Holdfast and Dovecot, which hold the same two mailboxes and can outlive a run.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::Context as _;
use certificates::authority::Authority;

use super::index;
use super::mail::Corpus;
use super::session::Session;
use crate::arena::{Arena, Layout};
use crate::disk;
use crate::front::Gateway;
use crate::front_client::user;
use crate::scale::dovecot::{self, Dovecot};
use crate::scale::{Ratio, megabytes, stop};

/// The user with the large mailbox, which is alone in DB1.
pub const LARGE: usize = 0;
/// The user with the small mailbox, which is alone in DB2.
pub const SMALL: usize = 1;

/// Holdfast's running store, and the place of Dovecot's.
pub struct Stores {
    gateway: Gateway,
    arena: Arena,
    folder: PathBuf,
    /// The directory for what is not kept.
    scratch: PathBuf,
}

impl Stores {
    /// Starts Holdfast on the store in `folder`, appends the messages that are missing from the large
    /// and the small mailbox, and waits until they are indexed.
    pub async fn open(
        scratch: &Path,
        folder: &Path,
        corpus: &Corpus,
        counts: [u32; 2],
    ) -> anyhow::Result<Self> {
        fs::create_dir_all(folder)?;
        let (folder, begin) = (folder.canonicalize()?, Instant::now());
        let layout = Layout { copies: Some("n1,n2,n3"), ..Layout::new("three-node", 2, 0)? };
        let create_mailboxes = |arena: &Arena| {
            arena.dagctl(&["mailbox", "create", &user(LARGE), "--db", "DB1"])?;
            arena.dagctl(&["mailbox", "create", &user(SMALL), "--db", "DB2"]).map(drop)
        };
        let arena = Arena::kept(&folder.join("holdfast"), layout, create_mailboxes).await?;
        let gateway = Gateway::start(&arena, &Authority::new("bench")?).await?;
        for (user, count) in [LARGE, SMALL].into_iter().zip(counts) {
            Session::open(gateway.imap, user).await?.fill(corpus, 0..count as usize).await?;
        }
        eprintln!("Holdfast is loaded after {:.0?}; waiting for its index", begin.elapsed());
        index::settled(&arena).await?;
        eprintln!("Holdfast's index is complete after {:.0?}", begin.elapsed());
        Ok(Self { gateway, arena, folder, scratch: scratch.to_owned() })
    }

    /// The address of Holdfast's gateway.
    pub fn imap(&self) -> SocketAddr {
        self.gateway.imap
    }

    /// The directory that holds the files of both servers.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Starts Dovecot on its store, and appends the messages that this user is missing.
    pub async fn dovecot(
        &self,
        corpus: &Corpus,
        number: usize,
        messages: u32,
        xapian: bool,
    ) -> anyhow::Result<Dovecot> {
        let program = dovecot::find().context("it needs Dovecot 2.3 with IMAP and LMTP")?;
        let (host, store) = (self.imap().ip(), self.folder.join("dovecot"));
        let dovecot = Dovecot::on_store(&program, &self.scratch, host, &store, xapian).await?;
        let mut session =
            Session::open(dovecot.imap, number).await.with_context(|| dovecot.log())?;
        session.fill(corpus, 0..messages as usize).await.with_context(|| dovecot.log())?;
        session.close().await?;
        if xapian {
            dovecot.index(&user(number)).context("it needs dovecot-fts-xapian")?;
        }
        Ok(dovecot)
    }

    /// Stops the nodes cleanly, which flushes their copies.
    pub fn stop_nodes(&mut self) -> anyhow::Result<()> {
        self.arena.cluster.names().iter().try_for_each(|node| stop(&mut self.arena, node))
    }

    /// Compares the disk space of the large mailbox, its index, and Dovecot's copy of it.
    pub async fn sizes(mut self, corpus: &Corpus, messages: u32) -> anyhow::Result<Vec<Ratio>> {
        let dovecot = self.dovecot(corpus, LARGE, messages, false).await?;
        // Dovecot caches what clients have asked for, whereas Holdfast prepares it in any case.
        let mut session = Session::open(dovecot.imap, LARGE).await?;
        session.run("SELECT INBOX").await?;
        session.run("FETCH 1:* (ENVELOPE BODYSTRUCTURE)").await?;
        session.close().await?;
        let (copies, _) = index::settled(&self.arena).await?;
        self.stop_nodes()?;
        disk::settle(&self.folder)?;
        let node = self.arena.cluster.node("n1")?;
        let copy = copies.into_iter().find(|it| it.database_name == "DB1" && it.node_id == node.id);
        let copy = copy.context("n1 reports no copy of DB1")?;
        let index = copy.index.context("the copy reports no index")?;
        let ours = node.folder.join("copies").join(copy.database_id.to_string());
        let ours = megabytes(disk::allocated(&ours, &["log"])?);
        let theirs = self.folder.join(format!("dovecot/user{LARGE}"));
        let cache = theirs.join("mdbox/mailboxes/INBOX/dbox-Mails/dovecot.index.cache");
        let (theirs, cache) = (disk::allocated(&theirs, &[])?, fs::metadata(cache)?.len());
        let sizes = (0..messages as usize).map(|number| corpus.message(number).len() as u64);
        let mail = megabytes(sizes.sum());
        let ratio = |name, measured, baseline| Ratio::of(name, "MB", measured, baseline);
        let copy = "One copy without its log / Dovecot";
        Ok(vec![
            ratio("Word index / mail", megabytes(index.word_bytes), mail)?.target(0.2, 0.1),
            ratio("Summaries / mail", megabytes(index.summary_bytes), mail)?,
            ratio(copy, ours, megabytes(theirs))?.target(1.7, 1.2),
            ratio(&format!("{copy} without its cache file"), ours, megabytes(theirs - cache))?,
        ])
    }
}
