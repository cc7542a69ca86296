//! Open pages, each with a kept connection, that ask for updates as the console's script does.

use std::io::{Read as _, Write as _};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use cluster::console::{Browser, Page};
use flate2::read::GzDecoder;

/// The script's pause between a response and its next request.
const PAUSE: Duration = Duration::from_millis(200);
/// The start of an update, which has its turn.
const HEAD: u64 = 2_048;

/// The text of a response.
pub fn html(page: &Page) -> anyhow::Result<String> {
    start_of(page, u64::MAX)
}

fn start_of(page: &Page, length: u64) -> anyhow::Result<String> {
    if page.header("content-encoding").is_none() {
        return Ok(page.body.clone());
    }
    let mut bytes = Vec::new();
    GzDecoder::new(&*page.bytes).take(length).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[derive(Default)]
struct Shared {
    is_closed: AtomicBool,
    responses: AtomicU64,
}

/// Pages that stay open until they are closed or dropped.
pub struct Readers {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<anyhow::Result<()>>>,
    updates: mpsc::Receiver<(Instant, String)>,
}

impl Readers {
    /// Opens the pages over one second. If they are `watched`, their updates are kept for [`wait`](Self::wait).
    pub fn open(browser: &Browser, paths: &[&str], watched: bool) -> Self {
        let (shared, (sender, updates)) = (Arc::<Shared>::default(), mpsc::channel());
        let open = |(at, path): (usize, &&str)| {
            let (browser, path, shared) = (browser.clone(), path.to_string(), shared.clone());
            let (sender, delay) = (watched.then(|| sender.clone()), at as f64 / paths.len() as f64);
            std::thread::spawn(move || {
                std::thread::sleep(Duration::from_secs_f64(delay));
                follow(&browser, &path, &shared, sender).with_context(|| format!("the page {path}"))
            })
        };
        let threads = paths.iter().enumerate().map(open).collect();
        Self { shared, threads, updates }
    }

    /// The updates that all pages have received.
    pub fn responses(&self) -> u64 {
        self.shared.responses.load(Ordering::Relaxed)
    }

    /// The next update that is wanted, and when it arrived.
    pub fn wait(
        &self,
        end: Instant,
        is_wanted: impl Fn(&str) -> bool,
    ) -> anyhow::Result<(Instant, String)> {
        let mut last = String::new();
        loop {
            let update = self.updates.recv_timeout(end.saturating_duration_since(Instant::now()));
            let (at, page) = update.with_context(|| format!("the page never showed it: {last}"))?;
            if is_wanted(&page) {
                return Ok((at, page));
            }
            last = page;
        }
    }

    /// Fails if any page had an error, because its figures would then be too good.
    pub fn close(mut self) -> anyhow::Result<()> {
        self.shared.is_closed.store(true, Ordering::Relaxed);
        self.threads
            .drain(..)
            .try_for_each(|it| it.join().map_err(|_| anyhow!("a page panicked"))?)
    }
}

impl Drop for Readers {
    fn drop(&mut self) {
        self.shared.is_closed.store(true, Ordering::Relaxed);
    }
}

fn follow(
    browser: &Browser,
    path: &str,
    shared: &Shared,
    updates: Option<mpsc::Sender<(Instant, String)>>,
) -> anyhow::Result<()> {
    let (mut stream, mut request) = (browser.connect()?, browser.request("GET", path, ""));
    // The first response is the whole page, whose turn comes later.
    let mut length = u64::MAX;
    while !shared.is_closed.load(Ordering::Relaxed) {
        stream.write_all(request.as_bytes())?;
        stream.flush()?;
        let page = Page::read(&mut stream, "")?;
        ensure!(page.is_ok(), "status {}", page.status);
        let (at, text) = (Instant::now(), start_of(&page, length)?);
        let attribute = |name: &str| {
            let value =
                text.split_once(&format!("{name}=\"")).and_then(|it| it.1.split('"').next());
            value.context("it is not a live page")
        };
        let live = browser.with_header("Holdfast-Live", attribute("data-turn")?);
        request = live.request("GET", &attribute("data-poll")?.replace("&#38;", "&"), "");
        shared.responses.fetch_add(1, Ordering::Relaxed);
        match &updates {
            Some(updates) => drop(updates.send((at, text))),
            None => length = HEAD,
        }
        std::thread::sleep(PAUSE);
    }
    Ok(())
}
