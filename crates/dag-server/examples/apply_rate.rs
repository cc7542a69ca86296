//! What applying deliveries costs a copy, without network, log and waiting: the mailbox core over
//! RocksDB, in batches, as three copies in turn, so that none of them has the processor's caches to
//! itself.
//!
//! ```text
//! cargo run --release -p dag-server --example apply_rate -- [deliveries] [bytes] [batch]
//! ```
//! Prints the processor's time for each delivery and copy: of applying, and of everything, which
//! adds flushes and compactions. For a profile run it under `perf record`.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use dag_node::store::machine::View;
use dag_types::{Chain, LogId, MailboxId, Millis};
use local_cluster::mail::Pool;
use mailbox::command::{Content, CreateMailbox, Deliver, Parsed, Recipient};
use mailbox::{Command, Operation};
use prost::Message as _;
use storage::state::rocks::{SharedResources, StateBudget};
use storage::state::{self, StateEngine, StateStore};

#[path = "../../replication/src/overlay.rs"]
#[allow(dead_code)]
mod overlay;

use overlay::Overlay;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const COPIES: usize = 3;
const MAILBOXES: u128 = 64;
/// Unflushed bytes at which a node's flusher would write one copy that is written to all the time.
const FLUSH_AT: u64 = 64 << 20;

struct Copy {
    store: std::sync::Arc<dyn StateStore>,
    applied: u64,
}

impl Copy {
    fn create(engine: &SharedResources, folder: &Path) -> Self {
        let store = StateEngine::create(engine, folder).expect("a state");
        Self { store, applied: 0 }
    }

    fn apply(&mut self, commands: &[Bytes]) {
        let mut view = Overlay::new(&*self.store, commands.len());
        for command in commands {
            self.applied += 1;
            let at = LogId { term: 1, index: self.applied };
            let command = Command::decode_from(command.clone()).expect("a command");
            let applied = mailbox::apply(&View(&view), at, &command).expect("no fault");
            std::hint::black_box(applied.response.encode_to_bytes());
            applied.writes.into_iter().for_each(|write| view.write(write));
        }
        let at = LogId { term: 1, index: self.applied };
        view.write(state::applied_write(at, Chain([7; 16])));
        self.store.write(view.into_writes()).expect("written");
    }
}

fn mailbox(number: u64) -> MailboxId {
    let spread = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835_u128;
    MailboxId((u128::from(number) % MAILBOXES + 1).wrapping_mul(spread).to_be_bytes())
}

fn create(number: u64) -> Bytes {
    let operation = CreateMailbox {
        mailbox_id: mailbox::command::id_bytes(mailbox(number)),
        addresses: vec![format!("u{number}@example.org")],
        ..CreateMailbox::default()
    };
    Command::new(format!("create-{number}"), Millis(1), operation.into()).encode_to_bytes()
}

fn deliver(pool: &Pool, number: u64) -> Bytes {
    let body = Bytes::from(pool.mail(number));
    let parsed = mail_mime::parse(&body);
    let parsed = Parsed {
        message_id: parsed.message_id,
        envelope: parsed.envelope.encode_to_vec().into(),
        body_structure: parsed.body.encode_to_vec().into(),
        preview: parsed.preview,
        thread_keys: parsed.thread_keys.concat().into(),
        header_tokens: parsed.header_tokens.concat().into(),
        thread_key: Bytes::new(),
    };
    let to = number % MAILBOXES as u64;
    let operation = Operation::from(Deliver {
        folder: 0,
        system_flags: 0,
        ignores_quota: false,
        versions: Vec::new(),
        delivery_id: format!("1-16-{to}-{number}"),
        sender: "sender@example.net".into(),
        recipients: vec![Recipient::new(format!("u{to}@example.org"), mailbox(to))],
        received_ms: 0,
        content: Content::new(body.clone(), crc32fast::hash(&body), parsed),
    });
    Command::new(String::new(), Millis(number), operation).traced().encode_to_bytes()
}

fn cpu(clock: rustix::time::ClockId) -> Duration {
    let at = rustix::time::clock_gettime(clock);
    Duration::new(at.tv_sec as u64, at.tv_nsec as u32)
}

fn main() {
    use rustix::time::ClockId::{ProcessCPUTime, ThreadCPUTime};
    let mut arguments = std::env::args().skip(1);
    let mut number =
        |default: u64| arguments.next().map_or(default, |text| text.parse().expect("a number"));
    let (deliveries, bytes, batch) = (number(100_000), number(4096), number(32));
    let folder = tempfile::TempDir::new_in(".").expect("a folder");
    let engine = SharedResources::new(StateBudget::default()).expect("RocksDB");
    let mut copies: Vec<Copy> = (0..COPIES)
        .map(|copy| Copy::create(&engine, &folder.path().join(format!("copy-{copy}"))))
        .collect();
    let created: Vec<Bytes> = (0..MAILBOXES as u64).map(create).collect();
    copies.iter_mut().for_each(|copy| copy.apply(&created));
    let pool = Pool::new(64, bytes as usize);
    let (mut applying, mut all, mut flushing) = (Duration::ZERO, Duration::ZERO, Duration::ZERO);
    let mut done = 0;
    while done < deliveries {
        let supply: Vec<Bytes> = (done..done + 4096).map(|number| deliver(&pool, number)).collect();
        let begun = cpu(ProcessCPUTime);
        for commands in supply.chunks(batch as usize) {
            for copy in &mut copies {
                let from = cpu(ThreadCPUTime);
                copy.apply(commands);
                applying += cpu(ThreadCPUTime) - from;
            }
        }
        for copy in &copies {
            if copy.store.unflushed_bytes() > FLUSH_AT {
                let from = cpu(ProcessCPUTime);
                copy.store.flush().expect("flushed");
                flushing += cpu(ProcessCPUTime) - from;
            }
        }
        all += cpu(ProcessCPUTime) - begun;
        done += supply.len() as u64;
    }
    let each = |time: Duration| time.as_secs_f64() * 1e6 / (done * COPIES as u64) as f64;
    println!(
        "{done} deliveries of {bytes} bytes in batches of {batch}: {:.1} us a copy, \
         {:.1} while flushing, {:.1} with all",
        each(applying),
        each(flushing),
        each(all),
    );
}
