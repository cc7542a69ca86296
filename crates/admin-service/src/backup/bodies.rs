//! Pages of bodies.
//!
//! Compressed rows are sent as they are stored, so that the agent's processor expands them instead of the node's.
//! Offsets always count uncompressed bytes, and stay valid on a copy that stores the body in another form.

use bytes::Bytes;
use dag_api::admin::v1 as api;
use dag_node::store::bodies::{damaged, read_stretch, unless_bad};
use dag_node::store::machine::{ReadFault, View};
use mailbox::keys::{self, BodyDigest};
use mailbox::limits::BODY_CHUNK_BYTES;
use mailbox::query::Body;
use mailbox::records::BodyRecord;
use prost::Message as _;
use storage::state::StateRead;

/// A page takes no further chunk once it has this many bytes.
const PAGE_BYTES: usize = 3 << 20;

/// The next chunks of these bodies, beginning at `offset` in the first one. None if that is beyond its end.
pub(super) fn page(
    view: &dyn StateRead,
    hashes: &[BodyDigest],
    offset: u64,
) -> Result<Option<api::ReadBodiesResponse>, ReadFault> {
    let mut page = api::ReadBodiesResponse { next_offset: offset, ..Default::default() };
    let mut bytes = 0;
    while let Some(hash) = hashes.get(page.finished as usize).filter(|_| bytes < PAGE_BYTES) {
        let mut chunk = api::BodyChunk { hash: hash.to_vec().into(), ..Default::default() };
        match whole_body(view, hash)? {
            None => chunk.missing = true,
            Some(body) if page.next_offset >= body.record.size.max(1) => return Ok(None),
            Some(body) => {
                if unless_bad(fill(&mut chunk, view, &body, page.next_offset))?.is_none() {
                    // An earlier agent knows only `missing`, and keeps what it has of the mailbox.
                    let (hash, missing, damaged) = (chunk.hash, true, true);
                    chunk = api::BodyChunk { hash, missing, damaged, ..Default::default() };
                }
            }
        }
        bytes += chunk.data.len();
        page.next_offset = chunk.offset + chunk.length;
        if page.next_offset == chunk.size {
            (page.finished, page.next_offset) = (page.finished + 1, 0);
        }
        page.chunks.push(chunk);
    }
    Ok(Some(page))
}

/// A body that is still being staged is none yet.
fn whole_body(view: &dyn StateRead, hash: &BodyDigest) -> Result<Option<Body>, ReadFault> {
    let record = view.get(&keys::body_record(hash))?.map(BodyRecord::decode).transpose();
    let record = record.map_err(|_| damaged("the record of a message body cannot be read"))?;
    Ok(record.filter(BodyRecord::is_whole).map(|record| Body { digest: *hash, record }))
}

/// Reads from `offset` to the end of its row. The first release stored even the largest body as one row.
fn fill(
    chunk: &mut api::BodyChunk,
    view: &dyn StateRead,
    body: &Body,
    offset: u64,
) -> Result<(), ReadFault> {
    (chunk.size, chunk.offset) = (body.record.size, offset);
    let (rows, mut begin) = (body.rows(), 0);
    for row in &rows {
        let end = begin + row.bytes;
        if offset < end {
            chunk.length = (end - offset).min(BODY_CHUNK_BYTES.max);
            let stored_bytes = row.compressed_bytes.filter(|_| chunk.length == row.bytes);
            chunk.compressed = stored_bytes.is_some();
            chunk.data = match stored_bytes {
                Some(stored_bytes) => stored(view, &row.key, stored_bytes)?,
                None => read_stretch(View(view), &rows, offset..offset + chunk.length)?,
            };
            break;
        }
        begin = end;
    }
    Ok(())
}

fn stored(view: &dyn StateRead, key: &[u8], bytes: u64) -> Result<Bytes, ReadFault> {
    let value = view.get(key)?.filter(|value| value.len() as u64 == bytes);
    value.ok_or_else(|| damaged("a message body is missing, or does not match its stored length"))
}

#[cfg(test)]
mod tests {
    use super::super::rows::tests::Rows;
    use super::*;

    const CHUNK: usize = BODY_CHUNK_BYTES.max as usize;

    /// Stores a body in rows of this size, and compresses the first `compressed` of them.
    fn store(
        state: &mut Rows,
        size: usize,
        row_bytes: usize,
        compressed: usize,
    ) -> (BodyDigest, Vec<u8>) {
        let mut plain = b"0123456789a".repeat(size / 11 + 1);
        plain.truncate(size);
        let hash = [state.len() as u8; 32];
        let mut record = BodyRecord { size: size as u64, ..BodyRecord::default() };
        record.chunks = if size > row_bytes { size.div_ceil(row_bytes) as u32 } else { 0 };
        for (row, bytes) in plain.chunks(row_bytes).enumerate() {
            let packed = (row < compressed).then(|| compression::compress(bytes).unwrap());
            record.compressed.extend(packed.as_ref().map(|packed| packed.len() as u32));
            let value = packed.unwrap_or_else(|| Bytes::copy_from_slice(bytes));
            state.insert(record.row_key(&hash, row as u32), value);
        }
        state.insert(keys::body_record(&hash), record.encode_to_vec().into());
        (hash, plain)
    }

    fn expanded(chunk: &api::BodyChunk) -> Bytes {
        match chunk.compressed {
            true => compression::expand_all(&chunk.data, chunk.length as usize).unwrap(),
            false => chunk.data.clone(),
        }
    }

    #[test]
    fn bodies_of_every_stored_form_arrive_whole_in_bounded_pages() {
        let mut state = Rows::default();
        let forms = [
            (0, CHUNK, 0),
            (5_000, CHUNK, 1),
            (2 * CHUNK + 1, CHUNK, 1),
            (9, CHUNK, 0),
            (CHUNK + 7, usize::MAX, 0),
        ];
        let bodies =
            forms.map(|(size, rows, compressed)| store(&mut state, size, rows, compressed));
        let hashes: Vec<BodyDigest> = bodies.iter().map(|(hash, _)| *hash).collect();
        let (mut found, mut finished, mut offset) = (vec![Vec::new(); hashes.len()], 0, 0);
        while finished < hashes.len() {
            let page = page(&state, &hashes[finished..], offset).unwrap().unwrap();
            assert!(page.encoded_len() < PAGE_BYTES + CHUNK + 1_000);
            for chunk in &page.chunks {
                let body = &mut found[hashes.iter().position(|it| *it == chunk.hash[..]).unwrap()];
                assert_eq!((chunk.missing, chunk.offset), (false, body.len() as u64));
                body.extend_from_slice(&expanded(chunk));
            }
            (finished, offset) = (finished + page.finished as usize, page.next_offset);
        }
        assert!(found.iter().eq(bodies.iter().map(|(_, plain)| plain)));
    }

    #[test]
    fn an_offset_may_lie_within_a_compressed_row_but_not_beyond_the_body() {
        let mut state = Rows::default();
        let (hash, plain) = store(&mut state, 5_000, CHUNK, 1);
        assert!(page(&state, &[hash], 0).unwrap().unwrap().chunks[0].compressed);
        assert_eq!(expanded(&page(&state, &[hash], 10).unwrap().unwrap().chunks[0]), plain[10..]);
        assert_eq!(page(&state, &[hash], 5_000).unwrap(), None);
    }

    #[test]
    fn a_body_that_is_half_staged_is_missing_and_one_without_its_row_is_a_fault() {
        let mut state = Rows::default();
        let record =
            |size: usize, chunks| BodyRecord { size: size as u64, chunks, ..Default::default() };
        state.insert(keys::body_record(&[1; 32]), record(2 * CHUNK, 1).encode_to_vec().into());
        state.insert(keys::body_record(&[2; 32]), record(9, 0).encode_to_vec().into());
        let found = page(&state, &[[1; 32], [3; 32]], 7).unwrap().unwrap();
        assert_eq!((found.finished, found.next_offset), (2, 0));
        assert!(found.chunks.iter().all(|chunk| chunk.missing));
        assert!(page(&state, &[[2; 32]], 0).is_err());
    }
}
