//! Decides which imported folder is the one for sent mail, drafts, junk, trash and the archive.

use dag_admin::folders::usual_use;
use dag_client::v1::{Folder, SpecialUse};

/// A folder of the mailbox, and what the source knows about it.
pub struct Candidate<'f> {
    /// The folder as it is after the import.
    pub folder: &'f Folder,
    /// The source has this folder.
    pub is_imported: bool,
    /// The role that the source states for it.
    pub stated: Option<SpecialUse>,
}

/// A role goes to another folder.
#[derive(Debug)]
pub struct Handover<'f> {
    /// The role.
    pub role: SpecialUse,
    /// The empty folder that has it now.
    pub from: Option<&'f Folder>,
    /// The imported folder that gets it.
    pub to: &'f Folder,
}

impl Candidate<'_> {
    fn is_named_for(&self, role: SpecialUse) -> bool {
        self.folder.parent_id.is_empty() && usual_use(&self.folder.display_name) == role
    }
}

/// The roles that imported folders take. A folder that has messages, or that its user has named,
/// keeps its role.
pub fn handovers<'f>(all: &[Candidate<'f>]) -> Vec<Handover<'f>> {
    use SpecialUse::{Archive, Drafts, Junk, Sent, Trash, Unspecified};
    let handover = |role| {
        let fits = |it: &&Candidate<'_>| {
            let is_meant = it.stated.map_or_else(|| it.is_named_for(role), |stated| stated == role);
            it.is_imported && is_meant && [Unspecified, role].contains(&it.folder.special_use())
        };
        let rank = |it: &&Candidate<'_>| {
            (it.stated.is_some(), it.folder.exists, it.folder.special_use() == role)
        };
        let best = all.iter().filter(fits).max_by_key(rank)?;
        let holder = all.iter().find(|it| it.folder.special_use() == role);
        let yields = |holder: &Candidate<'_>| {
            holder.folder != best.folder && holder.folder.exists == 0 && holder.is_named_for(role)
        };
        let from = holder.map(|holder| holder.folder);
        holder.is_none_or(yields).then_some(Handover { role, from, to: best.folder })
    };
    [Sent, Drafts, Junk, Trash, Archive].into_iter().filter_map(handover).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The name of the folder that takes the role from the first of these.
    fn taker(folders: &[(&str, u64, bool, Option<SpecialUse>)]) -> Option<String> {
        let folder = |(place, (name, exists, ..)): (usize, &(&str, u64, _, _))| Folder {
            display_name: (*name).to_owned(),
            exists: *exists,
            special_use: if place == 0 { SpecialUse::Sent.into() } else { 0 },
            ..Folder::default()
        };
        let made: Vec<Folder> = folders.iter().enumerate().map(folder).collect();
        let all = made.iter().zip(folders).map(|(folder, (_, _, is_imported, stated))| Candidate {
            folder,
            is_imported: *is_imported,
            stated: *stated,
        });
        handovers(&all.collect::<Vec<_>>()).pop().map(|it| it.to.display_name.clone())
    }

    #[test]
    fn an_imported_folder_takes_its_role_only_from_an_empty_default_folder() {
        let sent = Some(SpecialUse::Sent);
        let french = ("Éléments envoyés", 3, true, None);
        assert_eq!(taker(&[("Sent", 0, false, None), french]).as_deref(), Some(french.0));
        assert_eq!(taker(&[("Sent", 0, true, None), french]).as_deref(), Some(french.0));
        let stated = ("Out", 0, true, sent);
        assert_eq!(taker(&[("Sent", 0, false, None), french, stated]).as_deref(), Some("Out"));
        assert_eq!(taker(&[("Sent", 1, false, None), french]), None);
        assert_eq!(taker(&[("Mine", 0, false, None), french]), None);
        assert_eq!(taker(&[("Sent", 0, true, sent), french]), None);
        assert_eq!(taker(&[("Sent", 0, true, None), ("Gesendet", 0, true, None)]), None);
    }
}
