//! The index of a copy.

use dag_api::admin::v1::IndexStatus;
use serde::Serialize;

/// The state of a copy's index.
#[derive(Debug, Serialize)]
pub struct IndexLine {
    /// False if the node's configuration turns off the word index.
    pub words_enabled: bool,
    /// The messages that are waiting to be indexed. Null until the node has counted them.
    pub backlog_messages: Option<u64>,
    /// The size of the word index.
    pub word_bytes: u64,
    /// The size of the sort keys and header fields.
    pub summary_bytes: u64,
    /// The corrupt files that the node has discarded since it started.
    pub corrupt_files: u64,
    /// Why the node cannot work off the backlog. Null if nothing prevents it.
    pub obstacle: Option<String>,
}

impl IndexLine {
    /// As a node reports it.
    pub fn of(index: &IndexStatus) -> Self {
        Self {
            words_enabled: index.words_enabled,
            backlog_messages: index.backlog_messages,
            word_bytes: index.word_bytes,
            summary_bytes: index.summary_bytes,
            corrupt_files: index.corrupt_files,
            obstacle: Some(index.obstacle.clone()).filter(|obstacle| !obstacle.is_empty()),
        }
    }

    /// The size of all its files.
    pub fn bytes(&self) -> u64 {
        self.word_bytes.saturating_add(self.summary_bytes)
    }

    /// Its backlog and anything unusual, in a few words. `count` formats a number.
    pub fn condition(&self, count: impl Fn(u64) -> String) -> String {
        let mut parts = vec![match self.backlog_messages {
            None => "counting".to_owned(),
            Some(0) => "current".to_owned(),
            Some(backlog) => format!("{} behind", count(backlog)),
        }];
        parts.extend(self.obstacle.as_ref().map(|_| "stalled".to_owned()));
        parts.extend((!self.words_enabled).then(|| "words off".to_owned()));
        match self.corrupt_files {
            0 => {}
            1 => parts.push("1 corrupt file".to_owned()),
            files => parts.push(format!("{} corrupt files", count(files))),
        }
        parts.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_that_has_not_been_counted_is_not_shown_as_none() {
        let condition = |index: &IndexStatus| IndexLine::of(index).condition(|it| it.to_string());
        let mut index = IndexStatus { words_enabled: true, ..IndexStatus::default() };
        assert_eq!(condition(&index), "counting");
        index.backlog_messages = Some(0);
        assert_eq!(condition(&index), "current");
        let (backlog_messages, obstacle) = (Some(70), "full".to_owned());
        let ill =
            IndexStatus { backlog_messages, obstacle, corrupt_files: 2, ..Default::default() };
        assert_eq!(condition(&ill), "70 behind, stalled, words off, 2 corrupt files");
    }
}
