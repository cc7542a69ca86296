//! The exit codes, which scripts may rely on.

/// How a command ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// It is done.
    Done = 0,
    /// It was refused, or it failed; nothing more will happen.
    Failed = 1,
    /// The command line makes no sense. (clap uses the same number.)
    Usage = 2,
    /// The question was answered, and the answer is that something is wrong.
    Unhealthy = 3,
    /// A check refused it; the message names check, value and limit.
    Refused = 4,
    /// No response came in time. A change may have been executed.
    Unknown = 5,
    /// No node answers.
    Unreachable = 6,
    /// Only planned: the command would be accepted.
    WouldChange = 10,
}

impl Exit {
    const ALL: [Self; 8] = [
        Self::Done,
        Self::Failed,
        Self::Usage,
        Self::Unhealthy,
        Self::Refused,
        Self::Unknown,
        Self::Unreachable,
        Self::WouldChange,
    ];

    fn meaning(self) -> &'static str {
        match self {
            Self::Done => "success; for `status` and `db verify`: no problem was found",
            Self::Failed => "rejected or failed; the message explains why and what to do next",
            Self::Usage => "invalid command line",
            Self::Unhealthy => "the command ran and found a problem: `status`, `db verify`, `lint`",
            Self::Refused => "a check failed; the message shows the check, its value and its limit",
            Self::WouldChange => "`--plan`: the command would be accepted; nothing was changed",
            Self::Unknown => "timed out; a change may still be applied: run the same command again",
            Self::Unreachable => "no node is reachable, or no local cluster is running",
        }
    }
}

/// What `dagctl help exit-codes` shows.
pub fn page() -> String {
    let mut page = String::from("Exit codes of dagctl. 7 to 9 are never used.\n\n");
    for exit in Exit::ALL {
        page.push_str(&format!("  {}  {}\n", exit as u8, exit.meaning()));
    }
    page.push_str(
        "\nWith -o json, an error is one JSON object on standard error with the fields error, \
         why, next, reason and exit_code; `reason` is the stable reason code returned by the \
         node, or null.\n",
    );
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_exit_code_stands_on_the_page() {
        let page = page();
        for exit in Exit::ALL {
            assert!(page.contains(&format!("\n  {}  ", exit as u8)), "{exit:?}");
        }
    }
}
