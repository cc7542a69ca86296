//! An IMAP server on loopback whose account and answers a test controls.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// A message of the account.
#[derive(Debug, Clone)]
pub struct Message {
    /// Separated by spaces.
    pub flags: String,
    /// Its content, whose length is the size that the server lists.
    pub content: String,
    /// What the server sends instead of the content.
    pub sent_instead: Option<String>,
}

/// A folder of the account.
#[derive(Debug, Clone, Default)]
pub struct Folder {
    /// Such as `\Sent`.
    pub attributes: String,
    /// By UID.
    pub messages: BTreeMap<u32, Message>,
    last_uid: u32,
}

/// The folders by their names, whose levels are separated by dots. `Shared.` is another namespace.
#[derive(Debug, Clone, Default)]
pub struct Account(pub BTreeMap<String, Folder>);

impl Account {
    /// The folder, which is created if necessary.
    pub fn folder(&mut self, name: &str) -> &mut Folder {
        self.0.entry(name.to_owned()).or_default()
    }

    /// Adds a message with this subject.
    pub fn add(&mut self, folder: &str, subject: &str, flags: &str) -> &mut Message {
        let text = format!("Text of {subject}\r\n").repeat(40);
        let content =
            format!("Message-ID: <{subject}@example.org>\r\nSubject: {subject}\r\n\r\n{text}");
        self.put(folder, Message { flags: flags.to_owned(), content, sent_instead: None })
    }

    /// Moves a message, if it exists.
    pub fn relocate(&mut self, from: &str, uid: u32, to: &str) {
        if let Some(message) = self.0.get_mut(from).and_then(|from| from.messages.remove(&uid)) {
            self.put(to, message);
        }
    }

    fn put(&mut self, folder: &str, message: Message) -> &mut Message {
        let folder = self.folder(folder);
        folder.last_uid += 1;
        folder.messages.entry(folder.last_uid).or_insert(message)
    }
}

/// Sees each command without its tag, may change the account, and may return the answer to send
/// instead of the usual one. `TAG` in that answer becomes the tag.
pub type Script = Box<dyn FnMut(&mut Account, &str) -> Option<String> + Send>;

/// What the server serves.
pub struct Stage {
    /// Every login gets this account.
    pub account: Account,
    /// See [`Script`].
    pub script: Script,
}

/// Accepts connections on loopback until it is dropped, and serves each in a thread.
pub struct Listener {
    /// Its port on 127.0.0.1.
    pub port: u16,
    is_closed: Arc<AtomicBool>,
}

impl Listener {
    /// An error of `serve` only ends that connection.
    pub fn start(
        serve: impl Fn(TcpStream) -> io::Result<()> + Clone + Send + 'static,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let (port, is_closed) = (listener.local_addr()?.port(), Arc::new(AtomicBool::new(false)));
        let flag = is_closed.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten().take_while(|_| !flag.load(Ordering::SeqCst))
            {
                let serve = serve.clone();
                std::thread::spawn(move || stream.set_nodelay(true).and_then(|()| serve(stream)));
            }
        });
        Ok(Self { port, is_closed })
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::SeqCst);
        let _ = TcpStream::connect(("127.0.0.1", self.port));
    }
}

/// The server.
pub struct ScriptedServer {
    /// Where it listens.
    pub listener: Listener,
    stage: Arc<Mutex<Stage>>,
}

impl ScriptedServer {
    /// Starts it without a script.
    pub fn start(account: Account) -> io::Result<Self> {
        let stage = Arc::new(Mutex::new(Stage { account, script: Box::new(|_, _| None) }));
        let shared = stage.clone();
        Ok(Self { listener: Listener::start(move |stream| serve(&stream, &shared))?, stage })
    }

    /// The account and the script. The server waits while they are held.
    pub fn stage(&self) -> MutexGuard<'_, Stage> {
        self.stage.lock().expect("no script panics")
    }
}

fn serve(mut stream: &TcpStream, stage: &Mutex<Stage>) -> io::Result<()> {
    stream.write_all(b"* OK [CAPABILITY IMAP4rev1 NAMESPACE] Ready\r\n")?;
    let (mut lines, mut selected) = (BufReader::new(stream).lines(), String::new());
    while let Some(mut line) = lines.next().transpose()? {
        if line.contains(" AUTHENTICATE ") {
            stream.write_all(b"+ \r\n")?;
            line = format!("{line} {}", lines.next().transpose()?.unwrap_or_default());
        }
        let (tag, command) = line.split_once(' ').unwrap_or_default();
        let answer = {
            let Stage { account, script } = &mut *stage.lock().expect("no script panics");
            script(account, command).unwrap_or_else(|| answer(account, command, &mut selected))
        };
        stream.write_all(answer.replace("TAG ", &format!("{tag} ")).as_bytes())?;
    }
    Ok(())
}

fn answer(account: &Account, command: &str, selected: &mut String) -> String {
    let (verb, rest) = command.split_once(' ').unwrap_or((command, ""));
    let quoted = |name: &str| format!("\"{}\"", name.replace('\\', "\\\\").replace('"', "\\\""));
    let data = match verb {
        "LOGIN" | "AUTHENTICATE" | "CAPABILITY" => String::new(),
        "LOGOUT" => "* BYE Logging out\r\n".to_owned(),
        "NAMESPACE" => "* NAMESPACE ((\"\" \".\")) NIL ((\"Shared.\" \".\"))\r\n".to_owned(),
        "LIST" | "LSUB" => {
            let line = |(name, folder): (&String, &Folder)| {
                format!("* {verb} ({}) \".\" {}\r\n", folder.attributes, quoted(name))
            };
            account.0.iter().map(line).collect()
        }
        "EXAMINE" => {
            let Some((name, folder)) = account.0.iter().find(|(name, _)| quoted(name) == rest)
            else {
                return "TAG NO Mailbox doesn't exist\r\n".to_owned();
            };
            selected.clone_from(name);
            format!(
                "* {} EXISTS\r\n* OK [UIDVALIDITY 1700000000] Valid\r\n* OK [UIDNEXT {}] Next\r\n",
                folder.messages.len(),
                folder.last_uid + 1
            )
        }
        "UID" => account.0.get(selected).map(|folder| fetch(folder, rest)).unwrap_or_default(),
        _ => return "TAG BAD An import must not send this command\r\n".to_owned(),
    };
    data + "TAG OK Done\r\n"
}

fn fetch(folder: &Folder, arguments: &str) -> String {
    let set = arguments.split(' ').nth(1).unwrap_or_default();
    let number = |text: &str| text.parse().unwrap_or(u32::MAX);
    let is_wanted = |uid: &u32| {
        let mut ranges =
            set.split(',').map(|range| range.split_once(':').unwrap_or((range, range)));
        ranges.any(|(first, last)| (number(first)..=number(last)).contains(uid))
    };
    let mut data = String::new();
    for (place, (uid, message)) in
        (1..).zip(&folder.messages).filter(|(_, (uid, _))| is_wanted(uid))
    {
        let Message { flags, content, sent_instead } = message;
        let _ = write!(data, "* {place} FETCH (UID {uid} FLAGS ({flags})");
        if arguments.contains("RFC822.SIZE") {
            let _ = write!(data, " RFC822.SIZE {}", content.len());
        }
        if arguments.contains("MESSAGE-ID") {
            let field = content.lines().next().unwrap_or_default();
            let _ =
                write!(data, " BODY[HEADER.FIELDS (MESSAGE-ID)] {{{}}}\r\n{field}", field.len());
        }
        if arguments.contains("BODY.PEEK[]") {
            let sent = sent_instead.as_ref().unwrap_or(content);
            let date = "INTERNALDATE \" 2-Jan-2023 09:00:00 +0100\"";
            let _ = write!(data, " {date} BODY[] {{{}}}\r\n{sent}", sent.len());
        }
        data += ")\r\n";
    }
    data
}
