//! Gmail's labels, as Takeout writes them: folders, flags and its own categories in one list.

use crate::files::marks::Marks;
use crate::files::names::{INBOX, is_inbox};

/// Sets what the labels say, and gives the folders: a mail may be in several.
pub(crate) fn apply(labels: &[String], marks: &mut Marks) -> Vec<Vec<String>> {
    let mut folders: Vec<Vec<String>> = Vec::new();
    let mut archived = false;
    marks.seen = true;
    for label in labels {
        match label.to_lowercase().as_str() {
            "unread" | "ungelesen" | "non lus" | "no leídos" => marks.seen = false,
            "opened" | "geöffnet" | "ouvert" | "abierto" => {}
            "starred" | "markiert" | "suivis" | "destacados" => marks.flagged = true,
            "important" | "wichtig" | "importante" => marks.set("$Important"),
            "archived" | "archiviert" | "archivé" | "archivado" => archived = true,
            category if category.starts_with("category ") || category.starts_with("kategorie ") => {
            }
            name if is_inbox(name) => folders.push(vec![INBOX.to_owned()]),
            _ => folders.push(label.split('/').map(str::to_owned).collect()),
        }
    }
    if folders.is_empty() {
        folders.push(vec![if archived { "Archive" } else { INBOX }.to_owned()]);
    }
    folders
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_folders_and_flags() {
        let read = |labels: &str| {
            let mut marks = Marks::default();
            let labels: Vec<String> = labels.split(',').map(str::to_owned).collect();
            let folders = apply(&labels, &mut marks);
            (folders.iter().map(|folder| folder.join("/")).collect::<Vec<_>>(), marks)
        };
        let (folders, marks) = read("Inbox,Unread,Important,Category Updates,Work/2024");
        assert_eq!(folders, ["INBOX", "Work/2024"]);
        assert!(!marks.seen && marks.keywords == ["$Important"]);
        let (folders, marks) = read("Archived,Opened,Starred");
        assert_eq!(folders, ["Archive"]);
        assert!(marks.seen && marks.flagged);
    }
}
