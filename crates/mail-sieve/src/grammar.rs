//! The commands and tests, and the arguments that each takes.

use crate::variables::is_variable;
use crate::{address, date, header, notification};

/// What `require` accepts, and what a server announces.
pub const EXTENSIONS: [&str; 27] = [
    "body",
    "comparator-i;ascii-casemap",
    "comparator-i;ascii-numeric",
    "comparator-i;octet",
    "copy",
    "date",
    "duplicate",
    "editheader",
    "encoded-character",
    "enotify",
    "envelope",
    "ereject",
    "fileinto",
    "imap4flags",
    "include",
    "index",
    "mailbox",
    "regex",
    "reject",
    "relational",
    "spamtest",
    "spamtestplus",
    "special-use",
    "subaddress",
    "vacation",
    "vacation-seconds",
    "variables",
];

/// What a string must be. A constant is checked when the script is stored, and any other string when it is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Any,
    Address,
    Choice(&'static [&'static str]),
    FieldName,
    Folder,
    Mailto,
    NotifyOption,
    ScriptName,
    SpecialUse,
    Variable,
    Zone,
}

impl Form {
    /// Fails with what was expected.
    pub fn check(self, text: &str) -> Result<(), &'static str> {
        let is_plain = !text.is_empty() && !text.contains(char::is_control);
        let (is_valid, expected) = match self {
            Self::Any => (true, ""),
            Self::Address => (address::single(text).is_some(), "a valid mail address"),
            Self::Choice(all) => (all.iter().any(|it| it.eq_ignore_ascii_case(text)), "known"),
            Self::FieldName => (header::is_name(text), "a valid name of a header field"),
            Self::Folder => (is_plain && text.len() < 8 << 10, "a valid folder name"),
            Self::Mailto => (notification::Mailto::parse(text).is_some(), "a valid mailto: URI"),
            Self::NotifyOption => (notification::is_option(text), "an option such as name=value"),
            Self::ScriptName => (is_plain && !text.contains('/'), "a valid script name"),
            Self::SpecialUse => (
                text.strip_prefix('\\').is_some_and(crate::actions::is_atom),
                "a special use such as \\Junk",
            ),
            Self::Variable => (is_variable(text), "a valid variable name"),
            Self::Zone => (date::zone(text).is_some(), "a time zone such as +0100"),
        };
        if is_valid { Ok(()) } else { Err(expected) }
    }

    /// Whether variables are not expanded in it.
    pub fn is_constant(self) -> bool {
        matches!(self, Self::ScriptName | Self::Variable)
            || [COMPARATORS, RELATIONS].contains(&self)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Type {
    Number,
    One(Form),
    List(Form),
}

#[derive(Debug)]
pub(crate) struct Tag {
    pub name: &'static str,
    /// Empty for the base language.
    pub extension: &'static str,
    pub value: Option<Type>,
}

/// Tags of which a command has one at most.
type Alternatives = &'static [Tag];

#[derive(Debug)]
pub(crate) struct Signature {
    pub name: &'static str,
    pub extension: &'static str,
    pub tags: &'static [Alternatives],
    pub arguments: &'static [Type],
    /// The position of an argument that can be left out.
    pub optional: Option<usize>,
}

const fn flag(name: &'static str, extension: &'static str) -> Tag {
    Tag { name, extension, value: None }
}

const fn tag(name: &'static str, extension: &'static str, value: Type) -> Tag {
    Tag { name, extension, value: Some(value) }
}

const fn takes(
    name: &'static str,
    extension: &'static str,
    tags: &'static [Alternatives],
    arguments: &'static [Type],
) -> Signature {
    Signature { name, extension, tags, arguments, optional: None }
}

const fn optional(position: usize, signature: Signature) -> Signature {
    Signature { optional: Some(position), ..signature }
}

const STRING: Type = Type::One(Form::Any);
const STRINGS: Type = Type::List(Form::Any);
const VARIABLE: Type = Type::One(Form::Variable);
const COMPARATORS: Form = Form::Choice(&["i;octet", "i;ascii-casemap", "i;ascii-numeric"]);
const RELATIONS: Form = Form::Choice(&["gt", "ge", "lt", "le", "eq", "ne"]);
const DATE_PART: Type = Type::One(Form::Choice(&date::PARTS));

const COMPARATOR: Alternatives = &[tag("comparator", "", Type::One(COMPARATORS))];
const MATCH: Alternatives = &[
    flag("is", ""),
    flag("contains", ""),
    flag("matches", ""),
    flag("regex", "regex"),
    tag("value", "relational", Type::One(RELATIONS)),
    tag("count", "relational", Type::One(RELATIONS)),
];
const PART: Alternatives = &[
    flag("all", ""),
    flag("localpart", ""),
    flag("domain", ""),
    flag("user", "subaddress"),
    flag("detail", "subaddress"),
];
const INDEX: Alternatives = &[tag("index", "index", Type::Number)];
const LAST: Alternatives = &[flag("last", "index")];
const COPY: Alternatives = &[flag("copy", "copy")];
const FLAGS: Alternatives = &[tag("flags", "imap4flags", STRINGS)];
const ZONE: Tag = tag("zone", "", Type::One(Form::Zone));

#[rustfmt::skip]
pub(crate) const COMMANDS: &[Signature] = &[
    takes("require", "", &[], &[STRINGS]),
    takes("if", "", &[], &[]),
    takes("elsif", "", &[], &[]),
    takes("else", "", &[], &[]),
    takes("stop", "", &[], &[]),
    takes("keep", "", &[FLAGS], &[]),
    takes("discard", "", &[], &[]),
    takes("redirect", "", &[COPY], &[Type::One(Form::Address)]),
    takes("fileinto", "fileinto", &[
        COPY, FLAGS, &[flag("create", "mailbox")], &[tag("specialuse", "special-use", Type::One(Form::SpecialUse))],
    ], &[Type::One(Form::Folder)]),
    // RFC 5429
    takes("reject", "reject", &[], &[STRING]),
    takes("ereject", "ereject", &[], &[STRING]),
    // RFC 5232
    optional(0, takes("setflag", "imap4flags", &[], &[VARIABLE, STRINGS])),
    optional(0, takes("addflag", "imap4flags", &[], &[VARIABLE, STRINGS])),
    optional(0, takes("removeflag", "imap4flags", &[], &[VARIABLE, STRINGS])),
    // RFC 5229
    takes("set", "variables", &[
        &[flag("lower", ""), flag("upper", "")], &[flag("lowerfirst", ""), flag("upperfirst", "")],
        &[flag("quotewildcard", ""), flag("quoteregex", "regex")], &[flag("encodeurl", "enotify")], &[flag("length", "")],
    ], &[VARIABLE, STRING]),
    // RFC 5230, RFC 6131
    takes("vacation", "vacation", &[
        &[tag("days", "", Type::Number), tag("seconds", "vacation-seconds", Type::Number)],
        &[tag("subject", "", STRING)], &[tag("from", "", Type::One(Form::Address))], &[tag("addresses", "", STRINGS)],
        &[flag("mime", "")], &[tag("handle", "", STRING)],
    ], &[STRING]),
    // RFC 6609
    takes("include", "include", &[
        &[flag("personal", ""), flag("global", "")], &[flag("once", "")], &[flag("optional", "")],
    ], &[Type::One(Form::ScriptName)]),
    takes("return", "include", &[], &[]),
    takes("global", "include", &[], &[Type::List(Form::Variable)]),
    // RFC 5293
    takes("addheader", "editheader", &[&[flag("last", "")]], &[Type::One(Form::FieldName), STRING]),
    optional(1, takes("deleteheader", "editheader", &[
        &[tag("index", "", Type::Number)], &[flag("last", "")], COMPARATOR, MATCH,
    ], &[Type::One(Form::FieldName), STRINGS])),
    // RFC 5435
    takes("notify", "enotify", &[
        &[tag("from", "", Type::One(Form::Address))], &[tag("importance", "", Type::One(Form::Choice(&["1", "2", "3"])))],
        &[tag("options", "", Type::List(Form::NotifyOption))], &[tag("message", "", STRING)],
    ], &[Type::One(Form::Mailto)]),
];

#[rustfmt::skip]
pub(crate) const TESTS: &[Signature] = &[
    takes("true", "", &[], &[]),
    takes("false", "", &[], &[]),
    takes("not", "", &[], &[]),
    takes("allof", "", &[], &[]),
    takes("anyof", "", &[], &[]),
    takes("exists", "", &[], &[STRINGS]),
    takes("size", "", &[&[flag("over", ""), flag("under", "")]], &[Type::Number]),
    takes("header", "", &[COMPARATOR, MATCH, INDEX, LAST], &[STRINGS, STRINGS]),
    takes("address", "", &[COMPARATOR, MATCH, PART, INDEX, LAST], &[STRINGS, STRINGS]),
    takes("envelope", "envelope", &[COMPARATOR, MATCH, PART], &[Type::List(Form::Choice(&["from", "to", "auth"])), STRINGS]),
    takes("string", "variables", &[COMPARATOR, MATCH], &[STRINGS, STRINGS]),
    optional(0, takes("hasflag", "imap4flags", &[COMPARATOR, MATCH], &[Type::List(Form::Variable), STRINGS])),
    // RFC 5173
    takes("body", "body", &[COMPARATOR, MATCH, &[flag("raw", ""), flag("text", ""), tag("content", "", STRINGS)]], &[STRINGS]),
    // RFC 5260
    takes("date", "date", &[COMPARATOR, MATCH, INDEX, LAST, &[ZONE, flag("originalzone", "")]], &[STRING, DATE_PART, STRINGS]),
    takes("currentdate", "date", &[COMPARATOR, MATCH, &[ZONE]], &[DATE_PART, STRINGS]),
    // RFC 7352
    takes("duplicate", "duplicate", &[
        &[tag("handle", "", STRING)], &[tag("header", "", STRING), tag("uniqueid", "", STRING)],
        &[tag("seconds", "", Type::Number)], &[flag("last", "")],
    ], &[]),
    // RFC 5490, RFC 8579
    takes("mailboxexists", "mailbox", &[], &[STRINGS]),
    optional(0, takes("specialuse_exists", "special-use", &[], &[STRING, Type::List(Form::SpecialUse)])),
    // RFC 5235
    takes("spamtest", "spamtest", &[COMPARATOR, MATCH, &[flag("percent", "spamtestplus")]], &[STRING]),
    takes("valid_notify_method", "enotify", &[], &[STRINGS]),
    takes("notify_method_capability", "enotify", &[COMPARATOR, MATCH], &[STRING, STRING, STRINGS]),
];
