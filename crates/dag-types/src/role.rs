//! Roles: what a caller may do. Each method of the API names those that may call it.

use core::fmt;

/// One role. Its number is stored in grants, and never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Everything but the steps between nodes.
    Operator = 0,
    /// Where a mail is, and mail in snapshots.
    Support = 1,
    /// What IMAP and JMAP need.
    Mail = 2,
    /// Locates and delivers.
    Delivery = 3,
    /// Mailboxes, quota, retention, hold.
    Provisioner = 4,
    /// Makes mailboxes.
    Creator = 5,
    /// Shows, and changes nothing.
    Viewer = 6,
    /// A member of the DAG. It follows from the certificate's addresses, and is never granted.
    Node = 7,
    /// Reads all mail for a backup, and changes none. From DAG version 3.
    Backup = 8,
    /// Acts for people, as a console does, and can call only the methods that are delegable. From DAG version 3.
    Delegate = 9,
    /// Reads password hashes to decide logins, and changes a user's own password. From DAG version 3.
    Login = 10,
    /// Returns deleted messages to their mailbox, and reads none. From DAG version 4.
    Recoverer = 11,
}

impl Role {
    /// Of several roles that allow a call, the first in this order is the one that it is made in.
    pub const ALL: [Self; 12] = [
        Self::Operator,
        Self::Support,
        Self::Mail,
        Self::Delivery,
        Self::Provisioner,
        Self::Creator,
        Self::Viewer,
        Self::Node,
        Self::Backup,
        Self::Delegate,
        Self::Login,
        Self::Recoverer,
    ];

    /// As people write it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Operator => "operator",
            Self::Support => "support",
            Self::Mail => "mail",
            Self::Delivery => "delivery",
            Self::Provisioner => "provisioner",
            Self::Creator => "creator",
            Self::Viewer => "viewer",
            Self::Node => "node",
            Self::Backup => "backup",
            Self::Delegate => "delegate",
            Self::Login => "login",
            Self::Recoverer => "recoverer",
        }
    }

    /// The role of a name, in any case.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.name().eq_ignore_ascii_case(name.trim()))
    }
}

/// A set of roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Roles(pub u32);

impl Roles {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// All that can be granted.
    pub const GRANTABLE: Self = Self(Self::of(&Role::ALL).0 & !(1 << Role::Node as u32));
    /// Those of programs that handle mail.
    pub const FRONT_END: Self = Self::of(&[Role::Mail, Role::Delivery, Role::Creator, Role::Login]);
    /// Those in which a delegate can act for a person. Whatever they do to a mailbox is audited.
    pub const PEOPLE: Self = Self::of(&[
        Role::Operator,
        Role::Support,
        Role::Provisioner,
        Role::Viewer,
        Role::Recoverer,
    ]);

    /// The set of these.
    pub const fn of(roles: &[Role]) -> Self {
        match roles {
            [] => Self::NONE,
            [first, rest @ ..] => Self(1 << *first as u32 | Self::of(rest).0),
        }
    }

    /// Whether it has this one.
    pub fn contains(self, role: Role) -> bool {
        self.0 & 1 << role as u32 != 0
    }

    /// Whether it has none.
    pub fn is_empty(self) -> bool {
        self == Self::NONE
    }

    /// Those that are in either.
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Those that are in both.
    pub fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// Those that are not in the other.
    pub fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// The roles in which a delegate can act for a name that has these. A delegate is no person.
    pub fn of_person(self) -> Self {
        if self.contains(Role::Delegate) { Self::NONE } else { self.intersection(Self::PEOPLE) }
    }

    /// The roles that a delegate with these can lend to people. Every delegate can view.
    pub fn of_delegate(self) -> Self {
        self.intersection(Self::PEOPLE).union(Role::Viewer.into())
    }

    /// In the order of [`Role::ALL`].
    pub fn iter(self) -> impl Iterator<Item = Role> {
        Role::ALL.into_iter().filter(move |role| self.contains(*role))
    }
}

impl From<Role> for Roles {
    fn from(role: Role) -> Self {
        Self::of(&[role])
    }
}

impl fmt::Display for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut roles = self.iter();
        f.write_str(roles.next().map_or("no role", Role::name))?;
        roles.try_for_each(|role| write!(f, ", {}", role.name()))
    }
}
