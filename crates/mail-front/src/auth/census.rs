//! Describes the users of the password files, so that gateways can be compared without revealing a password.
//!
//! A file may hold clear passwords, and an ordinary hash of it would let its reader test guesses quickly. So one
//! Argon2id digest covers all entries together: a guess must be right about all of them, and is slow to test.

use std::sync::{Arc, Weak};

use argon2::Argon2;
use daemon::inventory::{Inventory, Reading, Topic};

use super::passwd::PasswdFile;
use super::users::Users;
use super::{Authenticator, Source};

/// All gateways must use the same. The users' names make the input unique.
const SALT: &[u8] = b"holdfast users 1";

/// Remembers the digest of each file until the file changes.
#[derive(Default)]
pub struct Census {
    users: Summary,
    masters: Summary,
}

#[derive(Default)]
struct Summary {
    of: Weak<Users>,
    count: usize,
    digest: [u8; 32],
}

impl Census {
    /// Adds the users and the master users. It blocks.
    pub fn take(&mut self, authenticator: &Authenticator, inventory: &mut Inventory) {
        match &authenticator.source {
            // Equal on all such gateways, and different from any gateway that still has a file.
            Source::Directory(_) => {
                inventory.add(Topic::Users, "users", Reading::Known, "the directory's accounts");
            }
            Source::File(file) => self.users.add("users", file, inventory),
            Source::Dovecot(_) => {
                inventory.add(Topic::Users, "users", Reading::External, "Dovecot has them");
            }
            Source::Common(_) => {}
        }
        if let Some(file) = &authenticator.masters {
            self.masters.add("master users", file, inventory);
        }
    }
}

impl Summary {
    fn add(&mut self, key: &str, file: &PasswdFile, inventory: &mut Inventory) {
        if let Err(cause) = self.renew(file) {
            inventory.add(Topic::Users, key, Reading::Unreadable, cause);
            return;
        }
        let noun = if self.count == 1 { "entry" } else { "entries" };
        let item =
            inventory.add(Topic::Users, key, Reading::Known, format!("{} {noun}", self.count));
        item.digest = self.digest.to_vec().into();
    }

    fn renew(&mut self, file: &PasswdFile) -> Result<(), &'static str> {
        let users = file.users().map_err(|_| "the file cannot be read")?;
        if self.of.ptr_eq(&Arc::downgrade(&users)) {
            return Ok(());
        }
        let (count, content) = users.content();
        let mut digest = [0; 32];
        let hashed = Argon2::default().hash_password_into(content.as_bytes(), SALT, &mut digest);
        hashed.map_err(|_| "there is not enough memory to compute a digest")?;
        *self = Self { of: Arc::downgrade(&users), count, digest };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::rules::Rules;

    #[test]
    fn only_what_affects_a_login_counts() {
        let content =
            |text: &str| Users::parse(text.as_bytes(), &Rules::default()).unwrap().content();
        let plain = content("ann:{PLAIN}one\nbob:{PLAIN}two\n");
        assert_eq!(plain.0, 2);
        assert_eq!(plain, content("\u{feff}# copy\r\nBob:{PLAIN}two:8:8\r\n\r\nann:{PLAIN}one"));
        for other in [
            "ann:{PLAIN}one\nbob:{PLAIN}three\n",
            "ann:{PLAIN}one\nbob:{PLAIN}two::::::nologin\n",
            "ann:{PLAIN}one\nbob:{PLAIN}two::::::allow_nets=192.0.2.0/24\n",
            "ann:{PLAIN}one\ncat:{PLAIN}two\n",
        ] {
            assert_ne!(plain, content(other), "{other}");
        }
    }
}
