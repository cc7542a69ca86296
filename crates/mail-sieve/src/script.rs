//! Checks a script against the grammar, and keeps it in the form in which it runs.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::grammar::{self, EXTENSIONS, Form, Signature, Type};
use crate::pattern::Pattern;
use crate::syntax::{self, Argument, Node};
use crate::{Error, Result, limits, variables};

/// A valid script.
#[derive(Debug)]
pub struct Script {
    pub(crate) commands: Vec<Command>,
    bytes: usize,
}

/// A command or a test whose arguments fit its signature.
#[derive(Debug, Default)]
pub(crate) struct Command {
    pub name: &'static str,
    pub line: u32,
    tags: Vec<(&'static str, Value)>,
    /// One for each of the signature. An absent one has no strings.
    pub arguments: Vec<Value>,
    pub tests: Vec<Command>,
    pub block: Vec<Command>,
    /// With `:regex`, one for each key, which is compiled if the key is constant.
    pub patterns: Vec<Option<Pattern>>,
    /// The script uses variables, so a match has to set them.
    pub captures: bool,
}

#[derive(Debug)]
pub(crate) struct Value {
    pub number: u64,
    pub strings: Vec<String>,
    pub form: Form,
    /// Some of the strings refer to variables.
    pub expands: bool,
}

impl Value {
    const ABSENT: Self = Self { number: 0, strings: Vec::new(), form: Form::Any, expands: false };
}

impl Script {
    /// Fails with the first error.
    pub fn compile(text: &str) -> Result<Self> {
        // With lines that end in CR alone, a comment would otherwise hide the rest of the script.
        if text.contains('\r') && !text.contains('\n') {
            return Self::compile(&text.replace('\r', "\n"));
        }
        let mut checker = Checker {
            extensions: Vec::new(),
            variables: BTreeMap::new(),
            may_require: true,
            bytes: 0,
            patterns: 0,
        };
        let commands = checker.block(syntax::parse(text)?)?;
        Ok(Self { commands, bytes: text.len() + checker.bytes + checker.patterns })
    }

    /// About how much memory it takes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Command {
    pub fn tag(&self, name: &str) -> Option<&Value> {
        self.tags.iter().find(|(own, _)| *own == name).map(|(_, value)| value)
    }

    pub fn has(&self, tag: &str) -> bool {
        self.tag(tag).is_some()
    }

    pub fn number(&self, tag: &str) -> Option<u64> {
        self.tag(tag).map(|value| value.number)
    }

    /// The value of a tag that takes a constant.
    pub fn constant(&self, tag: &str) -> Option<&str> {
        self.tag(tag)?.strings.first().map(String::as_str)
    }

    pub fn uses_comparator(&self, name: &str) -> bool {
        self.constant("comparator").is_some_and(|own| own.eq_ignore_ascii_case(name))
    }
}

struct Checker {
    extensions: Vec<&'static str>,
    /// Whether each is global, by its name in lower case.
    variables: BTreeMap<String, bool>,
    may_require: bool,
    bytes: usize,
    patterns: usize,
}

/// A part of a script in an error.
fn quoted(text: &str) -> String {
    format!("{:?}", &text[..text.floor_char_boundary(60)])
}

impl Checker {
    fn block(&mut self, nodes: Vec<Node>) -> Result<Vec<Command>> {
        let mut commands: Vec<Command> = Vec::with_capacity(nodes.len());
        for node in nodes {
            let follows_if = commands.last().is_some_and(|it| matches!(it.name, "if" | "elsif"));
            if matches!(&*node.name, "elsif" | "else") && !follows_if {
                return Err(Error::at(node.line, format!("{} must follow if or elsif", node.name)));
            }
            commands.push(self.command(node, false)?);
        }
        Ok(commands)
    }

    fn command(&mut self, mut node: Node, is_test: bool) -> Result<Command> {
        let (line, tests, block) = (node.line, core::mem::take(&mut node.tests), node.block.take());
        let checked = self.head(node, is_test, tests.len(), block.is_some());
        let mut command = checked.map_err(|text| Error::at(line, text))?;
        let tests = tests.into_iter().map(|test| self.command(test, true));
        command.tests = tests.collect::<Result<_>>()?;
        command.block = self.block(block.unwrap_or_default())?;
        Ok(command)
    }

    /// Everything of a command but its tests and its block.
    fn head(
        &mut self,
        node: Node,
        is_test: bool,
        tests: usize,
        has_block: bool,
    ) -> Result<Command, String> {
        let (all, kind) =
            if is_test { (grammar::TESTS, "test") } else { (grammar::COMMANDS, "command") };
        let signature = all.iter().find(|it| it.name == node.name);
        let signature =
            signature.ok_or_else(|| format!("unknown {kind} {}", quoted(&node.name)))?;
        let name = signature.name;
        self.demand(signature.extension, name)?;
        let (has_tests, expected) = match name {
            "if" | "elsif" | "not" => (tests == 1 && !node.has_test_list, "one test"),
            "allof" | "anyof" => (node.has_test_list, "tests in parentheses"),
            _ => (tests == 0, "no test; is a semicolon missing?"),
        };
        if !has_tests {
            return Err(format!("{name} takes {expected}"));
        } else if has_block != matches!(name, "if" | "elsif" | "else") {
            return Err(format!("{name} takes {} block", if has_block { "no" } else { "a" }));
        }
        let captures = self.has("variables");
        let mut command = Command { name, line: node.line, captures, ..Command::default() };
        self.bytes += size_of::<Command>() + node.arguments.len() * size_of::<Value>();
        self.arguments(signature, node.arguments, &mut command)?;
        self.check_combination(&command)?;
        self.declare(&command)?;
        self.compile_patterns(&mut command)?;
        match name {
            "require" => self.require(&command.arguments[0].strings)?,
            _ => self.may_require = false,
        }
        Ok(command)
    }

    fn has(&self, extension: &str) -> bool {
        extension.is_empty() || self.extensions.contains(&extension)
    }

    fn demand(&self, extension: &str, user: &str) -> Result<(), String> {
        match self.has(extension) {
            true => Ok(()),
            false => Err(format!("{user} needs require \"{extension}\"; at the top of the script")),
        }
    }

    fn require(&mut self, names: &[String]) -> Result<(), String> {
        if !self.may_require {
            return Err("require must come before all other commands".into());
        }
        for name in names {
            let known = EXTENSIONS.into_iter().find(|it| it.eq_ignore_ascii_case(name));
            let known =
                known.ok_or_else(|| format!("the extension {} is not supported", quoted(name)))?;
            let implied = match known {
                "vacation-seconds" => "vacation",
                "spamtestplus" => "spamtest",
                _ => known,
            };
            self.extensions.retain(|it| ![known, implied].contains(it));
            self.extensions.extend([known, implied]);
        }
        Ok(())
    }

    fn arguments(
        &mut self,
        signature: &Signature,
        arguments: Vec<Argument>,
        command: &mut Command,
    ) -> Result<(), String> {
        let (name, mut arguments) = (signature.name, arguments.into_iter().peekable());
        while let Some(Argument::Tag(given)) =
            arguments.next_if(|it| matches!(it, Argument::Tag(_)))
        {
            let find = |all: &&'static [grammar::Tag]| {
                Some((*all, all.iter().find(|it| it.name == given)?))
            };
            let found = signature.tags.iter().find_map(find);
            let (all, tag) = found.ok_or_else(|| format!("{name} has no tag :{given:.60}"))?;
            self.demand(tag.extension, &format!(":{given}"))?;
            if let Some(other) = all.iter().find(|it| command.has(it.name)) {
                return Err(format!("{name} cannot have both :{} and :{given}", other.name));
            }
            let value = tag.value.map(|it| self.value(it, arguments.next(), &format!(":{given}")));
            command.tags.push((tag.name, value.transpose()?.unwrap_or(Value::ABSENT)));
        }
        let absent = signature.optional.filter(|_| arguments.len() < signature.arguments.len());
        for (position, expected) in signature.arguments.iter().enumerate() {
            command.arguments.push(match absent == Some(position) {
                true => Value::ABSENT,
                false => self.value(*expected, arguments.next(), name)?,
            });
        }
        match arguments.next() {
            None => Ok(()),
            Some(Argument::Tag(_)) => Err(format!("the tags of {name} must come first")),
            Some(_) => Err(format!("{name} has too many arguments")),
        }
    }

    fn value(
        &mut self,
        expected: Type,
        given: Option<Argument>,
        user: &str,
    ) -> Result<Value, String> {
        let (form, mut strings) = match (expected, given) {
            (Type::Number, Some(Argument::Number(number))) => {
                return Ok(Value { number, ..Value::ABSENT });
            }
            (Type::One(form) | Type::List(form), Some(Argument::String(one))) => {
                (form, [one].into())
            }
            (Type::List(form), Some(Argument::List(all))) => (form, all),
            (Type::Number, _) => return Err(format!("{user} needs a number")),
            (Type::One(_), _) => return Err(format!("{user} needs a string")),
            (Type::List(_), _) => return Err(format!("{user} needs a string or a list of them")),
        };
        let mut expands = false;
        for string in &mut strings {
            self.bytes += size_of::<String>();
            if self.has("encoded-character") {
                *string = variables::decode_characters(string)?;
            }
            let is_variable =
                self.has("variables") && variables::refers(string, self.has("include"))?;
            expands |= is_variable;
            if !is_variable || form.is_constant() {
                form.check(string).map_err(|what| format!("{} is not {what}", quoted(string)))?;
            }
            if form == Form::Variable {
                self.demand("variables", "a variable")?;
                self.demand(if string.contains('.') { "include" } else { "" }, "global.")?;
            }
        }
        Ok(Value { number: 0, strings, form, expands })
    }

    /// The rules that concern more than one argument.
    fn check_combination(&self, command: &Command) -> Result<(), String> {
        let is_numeric = command.uses_comparator("i;ascii-numeric");
        if is_numeric {
            self.demand("comparator-i;ascii-numeric", "this comparator")?;
        }
        let has = |tag| command.has(tag);
        Err(String::from(match command.name {
            _ if is_numeric && (has("contains") || has("matches") || has("regex")) => {
                "i;ascii-numeric can compare only whole values"
            }
            "size" if !has("over") && !has("under") => "size needs :over or :under",
            "header" | "address" | "date" | "deleteheader" if has("last") && !has("index") => {
                ":last needs :index"
            }
            _ if command.number("index") == Some(0) => ":index counts from 1",
            "addheader" if command.arguments[1].strings[0].contains('\0') => {
                "a header field cannot contain a NUL character"
            }
            "global" if command.arguments[0].strings.iter().any(|it| it.contains('.')) => {
                "global takes names without a namespace"
            }
            _ => return Ok(()),
        }))
    }

    /// RFC 6609 3.4.1.
    fn declare(&mut self, command: &Command) -> Result<(), String> {
        let is_global = command.name == "global";
        let named = command.arguments.iter().filter(|it| it.form == Form::Variable);
        for name in named.flat_map(|it| &it.strings) {
            let was_global = *self.variables.entry(name.to_ascii_lowercase()).or_insert(is_global);
            if is_global && !was_global {
                return Err(format!("{} is declared global after it was used", quoted(name)));
            }
        }
        Ok(())
    }

    fn compile_patterns(&mut self, command: &mut Command) -> Result<(), String> {
        let Some(keys) = command.arguments.last().filter(|_| command.has("regex")) else {
            return Ok(());
        };
        let ignores_case = !command.uses_comparator("i;octet");
        for key in &keys.strings {
            let is_constant = !keys.expands || !key.contains("${");
            let pattern = is_constant.then(|| Pattern::new(key, ignores_case)).transpose();
            let pattern = pattern.map_err(|error| format!("{}: {error}", quoted(key)))?;
            self.patterns += pattern.as_ref().map_or(0, Pattern::bytes);
            if self.patterns > limits::PATTERN_BYTES.1 {
                return Err("the regular expressions of the script are too large".into());
            }
            command.patterns.push(pattern);
        }
        Ok(())
    }
}
