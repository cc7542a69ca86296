//! FETCH of flags, dates, sizes, header fields and structures of many messages, from pages in columns.

use dag_client::v1::{BodyPart, FieldNames, Folder, ScanMessagesRequest, ScanMessagesResponse};
use imap_state::FolderView;
use prost::Message as _;

use super::code::Code;
use super::command::{Fetch, Item};
use super::failure::{Failure, Result};
use super::structure;
use super::write::{self, Output as _};

/// Header columns of one request.
const HEADERS_MAX: usize = 8;

/// The request for a FETCH; none if it asks for something that a listing does not have.
pub fn request(folder: &Folder, fetch: &Fetch) -> Option<ScanMessagesRequest> {
    let mut request = ScanMessagesRequest {
        folder_id: folder.folder_id.clone(),
        expected_uid_validity: folder.uid_validity,
        changed_since: fetch.changed_since.unwrap_or(0),
        skip_damaged: true,
        ..Default::default()
    };
    for item in &fetch.items {
        match item {
            Item::Uid | Item::Flags | Item::ModSeq => {}
            Item::SaveDate | Item::InternalDate | Item::Size => request.with_dates_and_sizes = true,
            Item::Envelope => {
                let names = mail_mime::ENVELOPE_FIELDS.map(String::from).into();
                request.headers.push(FieldNames { names });
            }
            Item::Body | Item::BodyStructure => request.with_structures = true,
            Item::EmailId | Item::ThreadId | Item::Preview => return None,
        }
    }
    for section in fetch.sections.iter().map(|it| &it.request) {
        let is_whole = section.offset == 0 && section.length.is_none();
        let is_choice = !section.fields.is_empty() && !section.except_fields;
        if !(section.section.eq_ignore_ascii_case("HEADER") && is_choice && is_whole) {
            return None;
        }
        request.headers.push(FieldNames { names: section.fields.clone() });
    }
    (request.headers.len() <= HEADERS_MAX).then_some(request)
}

/// Writes the responses for one page, without allocating for each message.
pub struct Listing<'a> {
    fetch: &'a Fetch,
    page: &'a ScanMessagesResponse,
    /// Each of the page's keyword sets, as it is written.
    keywords: Vec<String>,
    /// The part of each header column that has not been written.
    headers: Vec<&'a [u8]>,
    /// The same for the structures.
    structures: &'a [u8],
    next: usize,
}

impl<'a> Listing<'a> {
    /// Fails unless the page has every column that was requested, with an entry for each message.
    pub fn new(
        fetch: &'a Fetch,
        request: &ScanMessagesRequest,
        page: &'a ScanMessagesResponse,
    ) -> Result<Self> {
        let count = page.uids.len();
        let always = [page.system_flags.len(), page.modseqs.len(), page.keyword_set_indexes.len()];
        let optional = [page.internal_dates.len(), page.save_dates.len(), page.sizes.len()];
        let is_complete = always == [count; 3]
            && (optional == [count; 3] || !request.with_dates_and_sizes)
            && page.keyword_set_indexes.iter().all(|it| (*it as usize) < page.keyword_sets.len())
            && (page.headers.len() == request.headers.len() || count == 0)
            && page.structures.is_some() == request.with_structures
            && page.headers.iter().chain(&page.structures).all(|column| {
                let bytes: u64 = column.lengths.iter().copied().map(u64::from).sum();
                column.lengths.len() == count && bytes == column.data.len() as u64
            });
        if !is_complete {
            return Err(incomplete());
        }
        Ok(Self {
            fetch,
            page,
            keywords: page.keyword_sets.iter().map(|it| write::flags(0, &it.keywords)).collect(),
            headers: page.headers.iter().map(|column| &column.data[..]).collect(),
            structures: page.structures.as_ref().map_or(&[], |column| &column.data),
            next: 0,
        })
    }

    /// Writes until `out` has so many bytes. Returns whether messages are left.
    pub fn write(&mut self, out: &mut Vec<u8>, view: &FolderView, bytes: usize) -> Result<bool> {
        while let Some(&uid) = self.page.uids.get(self.next) {
            if out.len() >= bytes {
                return Ok(true);
            }
            let body = self.take_structure()?;
            if let Some(number) = view.number(uid) {
                self.write_message(out.raw("* ").number(number.into()).raw(" FETCH ("), &body);
            }
            for (rest, column) in self.headers.iter_mut().zip(&self.page.headers) {
                *rest = &rest[column.lengths[self.next] as usize..];
            }
            self.next += 1;
        }
        Ok(false)
    }

    /// That of the next message, or an empty one if none was requested.
    fn take_structure(&mut self) -> Result<BodyPart> {
        let Some(column) = &self.page.structures else { return Ok(BodyPart::default()) };
        let encoded;
        (encoded, self.structures) = self.structures.split_at(column.lengths[self.next] as usize);
        BodyPart::decode(encoded).map_err(|_| incomplete())
    }

    fn write_message(&self, out: &mut Vec<u8>, body: &BodyPart) {
        let (page, at, mut gap) = (self.page, self.next, "");
        let columns = self.headers.iter().zip(&page.headers);
        let mut headers = columns.map(|(rest, column)| &rest[..column.lengths[at] as usize]);
        for item in &self.fetch.items {
            out.raw(std::mem::replace(&mut gap, " "));
            match item {
                Item::Uid => out.raw("UID ").number(page.uids[at].into()),
                Item::Flags => {
                    let (system, set) = (page.system_flags[at], page.keyword_set_indexes[at]);
                    write::flag_list(out.raw("FLAGS "), system, &self.keywords[set as usize])
                }
                Item::ModSeq => out.raw("MODSEQ (").number(page.modseqs[at]).raw(")"),
                Item::SaveDate => out.raw("SAVEDATE ").put(write::date_of(page.save_dates[at])),
                Item::InternalDate => {
                    out.raw("INTERNALDATE ").put(write::date_of(page.internal_dates[at]))
                }
                Item::Size => out.raw("RFC822.SIZE ").number(page.sizes[at]),
                Item::Envelope => {
                    structure::envelope(out.raw("ENVELOPE "), headers.next().unwrap_or_default())
                }
                Item::Body => structure::body(out.raw("BODY "), body, false),
                Item::BodyStructure => structure::body(out.raw("BODYSTRUCTURE "), body, true),
                other => unreachable!("no listing is requested for {other:?}"),
            };
        }
        for (section, fields) in self.fetch.sections.iter().zip(headers) {
            out.raw(std::mem::replace(&mut gap, " ")).raw(&section.label);
            out.raw(" {").number(fields.len() as u64).raw("}\r\n").without_nul(fields);
        }
        out.raw(")\r\n");
    }
}

fn incomplete() -> Failure {
    Failure::no(Code::Unavailable, "the mail store sent an incomplete listing; try again later")
}

#[cfg(test)]
mod tests {
    use dag_client::v1::{HeaderColumn, KeywordSet};
    use imap_state::{Ranges, Update};

    use super::super::command::Command;
    use super::super::parse;
    use super::*;

    fn fetch(items: &str) -> Fetch {
        match parse::command(format!("FETCH 1:* ({items})").as_bytes()) {
            Ok(Command::Fetch(fetch)) => fetch,
            other => panic!("{other:?}"),
        }
    }

    fn page() -> ScanMessagesResponse {
        let keywords = KeywordSet { keywords: vec!["$forwarded".into(), "x".into()] };
        ScanMessagesResponse {
            uids: vec![3, 4, 9],
            system_flags: vec![0, 1, 0b101],
            modseqs: vec![7, 8, 9],
            keyword_set_indexes: vec![1, 0, 1],
            keyword_sets: vec![KeywordSet::default(), keywords],
            headers: vec![HeaderColumn {
                data: b"To: a\r\n\r\nTo: b\r\n\r\n\r\n".to_vec().into(),
                lengths: vec![9, 9, 2],
            }],
            ..Default::default()
        }
    }

    #[test]
    fn messages_that_the_client_does_not_know_are_skipped_in_every_column() {
        let (fetch, page) = (fetch("UID FLAGS BODY.PEEK[HEADER.FIELDS (To)]"), page());
        let request = request(&Folder::default(), &fetch).unwrap();
        let (mut view, mut out) = (FolderView::default(), Vec::new());
        view.update(&Update::Whole(Ranges::new([(3, 3), (9, 9)])));
        let mut listing = Listing::new(&fetch, &request, &page).unwrap();
        assert!(listing.write(&mut out, &view, 1).unwrap());
        assert!(!listing.write(&mut out, &view, 1_000).unwrap());
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "* 1 FETCH (UID 3 FLAGS ($Forwarded x) BODY[HEADER.FIELDS (To)] {9}\r\nTo: a\r\n\r\n)\r\n\
             * 2 FETCH (UID 9 FLAGS (\\Seen \\Flagged $Forwarded x) BODY[HEADER.FIELDS (To)] {2}\r\n\r\n)\r\n"
        );
    }

    #[test]
    fn a_page_with_a_short_column_is_rejected() {
        let fetch = fetch("FLAGS BODY.PEEK[HEADER.FIELDS (To)]");
        let request = request(&Folder::default(), &fetch).unwrap();
        let changes: [fn(&mut ScanMessagesResponse); 4] = [
            |page| page.modseqs.truncate(2),
            |page| page.keyword_sets.truncate(1),
            |page| page.headers[0].lengths[2] += 1,
            |page| page.headers.clear(),
        ];
        for change in changes {
            let mut page = page();
            change(&mut page);
            assert!(Listing::new(&fetch, &request, &page).is_err());
        }
        let with_structures = ScanMessagesRequest { with_structures: true, ..request };
        assert!(Listing::new(&fetch, &with_structures, &page()).is_err());
    }

    #[test]
    fn only_whole_choices_of_header_fields_are_listed() {
        for items in [
            "PREVIEW",
            "BODY.PEEK[HEADER]",
            "BODY.PEEK[HEADER.FIELDS.NOT (To)]",
            "BODY.PEEK[1.HEADER.FIELDS (To)]",
            "BODY.PEEK[HEADER.FIELDS (To)]<0.5>",
        ] {
            assert_eq!(request(&Folder::default(), &fetch(items)), None, "{items}");
        }
    }
}
