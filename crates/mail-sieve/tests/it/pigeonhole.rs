//! Runs the test suite of Dovecot's Pigeonhole, whose `tests` directory `SIEVE_SUITE` names. It needs the
//! directory `examples` beside that one.
//!
//! Its cases are Sieve scripts with additional commands, which start with `test`. Those are executed here, and all
//! others by the interpreter. `pigeonhole.txt` lists what is left out or differs, with the reason.
//! Checks of the number and the wording of Pigeonhole's own errors are skipped.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use mail_sieve::syntax::{self, Argument, Node};
use mail_sieve::{Flow, Interpreter, Scope};

use super::*;

type Outcome<T> = Result<T, String>;
/// A message, with the sender and the recipient of its envelope.
type Sent = (Vec<u8>, String, String);
/// A message, with its flags.
type Stored = (Vec<u8>, Vec<String>);

const DEFAULT_MESSAGE: &str =
    "From: sender@example.com\r\nTo: recipient@example.org\r\nSubject: Default\r\n\r\nText\r\n";

#[derive(Default)]
struct Store {
    directory: PathBuf,
    folders: BTreeMap<String, Vec<Stored>>,
    marks: BTreeSet<[u8; 16]>,
}

#[derive(Clone)]
struct SharedStore(Rc<RefCell<Store>>);

impl Environment for SharedStore {
    fn script(&mut self, owner: Owner, name: &str) -> Option<Result<Arc<Script>, Error>> {
        let path = match owner {
            _ if name.ends_with(".sieve") => name.into(),
            Owner::User => format!("included/{name}.sieve"),
            Owner::Operator => format!("included-global/{name}.sieve"),
        };
        let bytes = std::fs::read(self.0.borrow().directory.join(path)).ok()?;
        let text = String::from_utf8(bytes).map_err(|_| Error::from("not UTF-8"));
        // The interpreter runs this script alone. To include a script that does not exist makes it fail.
        let plain = |it: String| {
            it.replace("require \"vnd.dovecot.testsuite\";", "").replace("test_fail", "include")
        };
        Some(text.and_then(|it| Script::compile(&plain(it))).map(Arc::new))
    }

    fn has_folder(&mut self, path: Option<&str>, special_use: Option<&str>) -> bool {
        let exists =
            |it: &str| it.eq_ignore_ascii_case("INBOX") || self.0.borrow().folders.contains_key(it);
        path.is_some_and(exists) && special_use.is_none()
    }

    fn has_mark(&mut self, id: &[u8; 16]) -> bool {
        self.0.borrow().marks.contains(id)
    }

    fn may_send_as(&mut self, _: &str) -> bool {
        true
    }
}

/// The state while one file runs.
struct Run<'t> {
    text: &'t str,
    requires: String,
    scope: Scope,
    store: SharedStore,
    message: Vec<u8>,
    envelope: Envelope,
    interpreter: Option<Interpreter<'static>>,
    /// The script that was compiled last, and those that have run since the result was reset.
    compiled: String,
    scripts: Vec<String>,
    sent: Vec<Sent>,
    cases: Vec<(String, Outcome<()>)>,
}

fn strings(node: &Node) -> Vec<String> {
    let of = |argument: &Argument| match argument {
        Argument::String(one) => vec![one.clone()],
        Argument::List(all) => all.clone(),
        Argument::Number(number) => vec![number.to_string()],
        Argument::Tag(tag) => vec![format!(":{tag}")],
    };
    node.arguments.iter().flat_map(of).collect()
}

fn examines_errors(test: &Node) -> bool {
    test.name == "test_error" || test.tests.iter().any(examines_errors)
}

/// The INBOX has its name in any case, also as a parent.
fn folder_name(path: &str) -> String {
    match path.split_at_checked(5) {
        Some((start, rest)) if start.eq_ignore_ascii_case("INBOX") => format!("INBOX{rest}"),
        _ => path.into(),
    }
}

impl Run<'_> {
    fn fresh(&self) -> Interpreter<'static> {
        let (message, envelope) =
            (self.message.clone().leak(), Box::leak(self.envelope.clone().into()));
        Interpreter::new(
            message,
            envelope,
            Box::leak(Box::new(self.store.clone())),
            20 * limits::WORK,
        )
    }

    fn execute(&mut self, text: &str) -> Outcome<Flow> {
        let script = Script::compile(&format!("{}{text}", self.requires)).map_err(|it| it.text)?;
        let mut interpreter = self.interpreter.take().unwrap_or_else(|| self.fresh());
        let flow = interpreter.execute(&script, &mut self.scope).map_err(|it| it.text);
        self.interpreter = Some(interpreter);
        flow
    }

    /// A string argument with its variables and encoded characters replaced.
    fn expand(&mut self, text: &str) -> String {
        if !text.contains("${") {
            return text.into();
        }
        let quoted = text.replace('\\', "\\\\").replace('"', "\\\"");
        let done = self.execute(&format!("require \"variables\"; set \"expanded\" \"{quoted}\";"));
        done.map_or(text, |_| self.scope.get("expanded")).into()
    }

    fn block(&mut self, nodes: &[Node]) -> Outcome<Flow> {
        let mut is_decided = false;
        for node in nodes {
            let (words, block) = (strings(node), node.block.as_deref().unwrap_or_default());
            let mut flow = Flow::Next;
            match &*node.name {
                "require" => {
                    let known = words.iter().filter(|it| mail_sieve::EXTENSIONS.contains(&&***it));
                    self.requires.extend(known.map(|it| format!("require {it:?};")));
                }
                "if" if examines_errors(node) => is_decided = true,
                "elsif" | "else" if is_decided => {}
                "if" | "elsif" | "else" => {
                    is_decided = node.tests.first().map_or(Ok(true), |it| self.test(it))?;
                    flow = if is_decided { self.block(block)? } else { flow };
                }
                "test" => {
                    let outcome = self.block(block).map(drop);
                    self.cases.push((words[0].clone(), outcome));
                }
                "test_fail" => {
                    return Err(format!("line {}: {}", node.line, self.expand(&words[0])));
                }
                "test_set" | "test_config_set" => self.set(&words[0], &words[1]),
                "test_result_reset" => {
                    (self.interpreter, self.scripts, self.sent) = Default::default()
                }
                "test_mailbox_create" => {
                    self.store.0.borrow_mut().folders.entry(words[0].clone()).or_default();
                }
                "test_message" if !self.select(&words) => {
                    return Err(format!("line {}: no such message", node.line));
                }
                name if name.starts_with("test_") => {}
                _ => {
                    flow = self
                        .execute(&self.text[node.span.clone()])
                        .map_err(|it| format!("line {}: {it}", node.line))?
                }
            }
            if flow != Flow::Next {
                return Ok(flow);
            }
        }
        Ok(Flow::Next)
    }

    fn set(&mut self, name: &str, value: &str) {
        let value = self.expand(value);
        let inner = value.strip_prefix('<').and_then(|it| it.strip_suffix('>'));
        let address = inner.unwrap_or(&value).to_owned();
        match name {
            "message" => self.open(value.into_bytes()),
            "envelope.from" => self.envelope.sender = address,
            "envelope.to" => self.envelope.recipient = address,
            "recipient_delimiter" => self.envelope.delimiters = value,
            "sieve_user_email" => self.envelope.addresses = vec![address],
            _ => {}
        }
        self.interpreter = None;
    }

    /// The suite takes the envelope from the header.
    fn open(&mut self, message: Vec<u8>) {
        let first = |names: &[&str]| {
            let field = names.iter().find_map(|it| mail_mime::fields::first(&message, it))?;
            field.addresses().find_map(|it| match it {
                mail_mime::address::Address::Mailbox(it) => Some(it.address()),
                _ => None,
            })
        };
        self.envelope.sender =
            first(&["Return-Path", "Sender", "From"]).unwrap_or("sender@example.com".into());
        self.envelope.recipient =
            first(&["Envelope-To", "To"]).unwrap_or("recipient@example.com".into());
        (self.message, self.interpreter) = (message, None);
    }

    fn select(&mut self, words: &[String]) -> bool {
        let position = words.last().and_then(|it| it.parse::<usize>().ok()).unwrap_or(0);
        if words[0] == ":smtp" {
            let Some((message, sender, recipient)) = self.sent.get(position).cloned() else {
                return false;
            };
            self.open(message);
            (self.envelope.sender, self.envelope.recipient) = (sender, recipient);
            return true;
        }
        let found =
            self.store.0.borrow().folders.get(&words[1]).and_then(|it| it.get(position).cloned());
        let Some((message, flags)) = found else { return false };
        self.open(message);
        // The suite sets Dovecot up to add this keyword to what it stores.
        let flags = flags.join(" ") + " $HasNoAttachment";
        self.execute(&format!("require \"imap4flags\"; setflag {flags:?};")).is_ok()
    }

    fn test(&mut self, node: &Node) -> Outcome<bool> {
        let words = strings(node);
        Ok(match &*node.name {
            "not" => !self.test(&node.tests[0])?,
            "allof" | "anyof" => {
                let stops_at = node.name == "anyof";
                for test in &node.tests {
                    if self.test(test)? == stops_at {
                        return Ok(stops_at);
                    }
                }
                !stops_at
            }
            "test_script_compile" => {
                self.compiled = words[0].clone();
                self.store.script(Owner::User, &words[0]).is_some_and(|it| it.is_ok())
            }
            "test_script_run" => {
                self.scripts.retain(|_| !words.is_empty());
                self.scripts.push(self.compiled.clone());
                !summary(&self.result()).contains(&"failed".into())
            }
            "test_multiscript" => {
                let scripts = Vec::from_iter(words.iter().map(|it| (Owner::User, &**it)));
                let plan = mail_sieve::filter(
                    &scripts,
                    &self.message,
                    &self.envelope,
                    &mut self.store,
                    limits::WORK,
                );
                self.carry_out(&plan)
            }
            "test_result_execute" => {
                let plan = match self.scripts.is_empty() {
                    true => self.interpreter.take().unwrap_or_else(|| self.fresh()).finish(),
                    false => self.result(),
                };
                self.carry_out(&plan)
            }
            "test_result_action" => {
                let mut steps = self.result().steps;
                steps.retain(|it| it.script.is_some());
                // The caller of the interpreter finds out that both mean the same folder.
                if steps.iter().any(|it| matches!(it.action, Action::Store { folder: None, .. })) {
                    steps.retain(|it| {
                        !matches!(&it.action, Action::Store { folder: Some(it), .. } if it.path == "INBOX")
                    });
                }
                let names = Vec::from_iter(steps.iter().map(|it| match it.action {
                    Action::Store { folder: None, .. } => "keep",
                    Action::Store { .. } => "store",
                    Action::Redirect { .. } => "redirect",
                    Action::Reply { .. } => "vacation",
                    Action::Notify(_) => "notify",
                    Action::Reject(_) => "reject",
                    _ => "discard",
                }));
                let expected = words.last().unwrap();
                match &*words[0] {
                    ":count" => (names.len().to_string() == *expected) == (words[1] == "eq"),
                    _ => names.get(words[1].parse::<usize>().unwrap() - 1) == Some(&&**expected),
                }
            }
            "test_message" => self.select(&words),
            _ => {
                self.execute(&format!("if {} {{ stop; }}", &self.text[node.span.clone()]))?
                    == Flow::Stop
            }
        })
    }

    fn result(&self) -> Plan {
        let mut interpreter = self.fresh();
        for name in &self.scripts {
            interpreter.run(Owner::User, name);
        }
        interpreter.finish()
    }

    /// Does what the gateway does with a plan.
    fn carry_out(&mut self, plan: &Plan) -> bool {
        let version = |header: &Option<usize>| match header {
            Some(at) => [&plan.headers[*at], &self.message[plan.header_bytes..]].concat(),
            None => self.message.clone(),
        };
        let (mut store, mut stored) = (self.store.0.borrow_mut(), BTreeMap::new());
        store.marks.extend(plan.marks.iter().map(|it| it.id));
        for step in &plan.steps {
            match &step.action {
                Action::Store { folder, flags, header } => {
                    let path = folder_name(folder.as_ref().map_or("INBOX", |it| &it.path));
                    stored.insert(path, (version(header), flags.clone()));
                }
                Action::Redirect { sender, recipient, header } => {
                    let own = self.envelope.addresses.first().unwrap_or(&self.envelope.recipient);
                    let field = format!("{}: {own}\r\n", mail_sieve::REDIRECTED_FROM);
                    let message = [field.into_bytes(), version(header)].concat();
                    self.sent.push((message, sender.clone(), recipient.clone()));
                }
                Action::Reply { mail, .. } | Action::Notify(mail) => {
                    self.sent.push((
                        mail.content.clone(),
                        mail.sender.clone(),
                        mail.recipient.clone(),
                    ));
                }
                Action::Failed(_) => return false,
                _ => {}
            }
        }
        for (path, message) in stored {
            store.folders.entry(path).or_default().push(message);
        }
        true
    }
}

fn cases(file: &Path) -> Vec<(String, Outcome<()>)> {
    let text = &String::from_utf8_lossy(&std::fs::read(file).unwrap()).into_owned();
    let store = Store { directory: file.parent().unwrap().into(), ..Store::default() };
    let mut run = Run {
        text,
        requires: String::new(),
        scope: Scope::default(),
        store: SharedStore(Rc::new(store.into())),
        message: Vec::new(),
        envelope: Envelope { addresses: Vec::new(), ..envelope() },
        interpreter: None,
        compiled: String::new(),
        scripts: Vec::new(),
        sent: Vec::new(),
        cases: Vec::new(),
    };
    run.open(DEFAULT_MESSAGE.into());
    let nodes = syntax::parse(text).unwrap_or_else(|it| panic!("{}: {it}", file.display()));
    if let Err(error) = run.block(&nodes) {
        let left = nodes.iter().filter(|it| it.name == "test").skip(run.cases.len());
        let mut names = Vec::from_iter(left.map(|it| strings(it).remove(0)));
        names.extend(names.is_empty().then(|| "(file)".into()));
        run.cases.extend(names.into_iter().map(|it| (it, Err(error.clone()))));
    }
    run.cases
}

fn files(directory: &Path, into: &mut Vec<PathBuf>) {
    for path in directory.read_dir().unwrap().map(|it| it.unwrap().path()) {
        match path.is_dir() {
            // These are meant to fail, as a check of the suite's own program.
            true if path.ends_with("failures") => {}
            true => files(&path, into),
            false => into.extend(path.to_string_lossy().contains(".svtest").then_some(path)),
        }
    }
}

#[test]
#[ignore = "needs sieve-suite"]
fn the_cases_of_pigeonhole_pass_or_are_explained() {
    let root = PathBuf::from(std::env::var_os("SIEVE_SUITE").expect("SIEVE_SUITE is set"));
    let (mut listed, mut is_applicable) = (Vec::new(), false);
    for line in include_str!("pigeonhole.txt").lines().filter(|it| !it.is_empty()) {
        match line.strip_prefix("# ") {
            Some(reason) => is_applicable = reason.starts_with("Differs"),
            None => listed.push((line, is_applicable)),
        }
    }
    let (mut all, mut unexplained) = (Vec::new(), Vec::new());
    let (mut passed, mut differing, mut left_out) = (0, 0, 0);
    files(&root, &mut all);
    all.sort();
    for file in all {
        for (name, outcome) in cases(&file) {
            let name = format!("{}: {name}", file.strip_prefix(&root).unwrap().display());
            // A line names one case, or else a file or a directory.
            let covers =
                |line: &str| name == line || (!line.contains(':') && name.starts_with(line));
            match (listed.iter().find(|it| covers(it.0)), outcome) {
                (Some((_, false)), _) => left_out += 1,
                (Some(_), Ok(())) => unexplained.push(format!("{name}    (it does not differ)")),
                (Some(_), Err(_)) => differing += 1,
                (None, Ok(())) => passed += 1,
                (None, Err(error)) => unexplained.push(format!("{name}    ({error})")),
            }
        }
    }
    let applicable = passed + differing + unexplained.len();
    println!("{passed} of {applicable} applicable cases pass, and {left_out} do not apply");
    assert!(unexplained.is_empty(), "{}", unexplained.join("\n"));
    assert!(passed > 400 && passed * 100 >= applicable * 95);
}
