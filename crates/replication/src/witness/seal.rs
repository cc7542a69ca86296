//! Seals entries with a key that stands in the group's own state, of which a witness has nothing.

use bytes::Bytes;
use dag_format::witness::SEALED;
use dag_types::LogId;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey};

#[derive(Clone, Copy)]
pub(crate) struct SealKey(pub [u8; 32]);

impl SealKey {
    pub fn seal(&self, at: LogId, payload: &[u8]) -> Bytes {
        // The position alone would not do as a nonce: disks that were turned back give one out twice.
        let mut nonce = [0; NONCE_LEN];
        let mut hasher =
            blake3::Hasher::new_keyed(&blake3::derive_key("holdfast witness nonce", &self.0));
        hasher.update(payload).update(&position(at)).finalize_xof().fill(&mut nonce);
        let mut sealed = Vec::with_capacity(1 + NONCE_LEN + payload.len() + MAX_TAG_LEN);
        [&[SEALED][..], &nonce, payload].iter().for_each(|part| sealed.extend_from_slice(part));
        let (nonce, text) = (Nonce::assume_unique_for_key(nonce), &mut sealed[1 + NONCE_LEN..]);
        let tag = self.cipher().seal_in_place_separate_tag(nonce, Aad::from(position(at)), text);
        sealed.extend_from_slice(tag.expect("an entry is below the cipher's limit").as_ref());
        sealed.into()
    }

    /// None where key, position or any byte differs.
    pub fn unseal(&self, at: LogId, sealed: &[u8]) -> Option<Bytes> {
        let (nonce, text) = sealed.strip_prefix(&[SEALED])?.split_first_chunk()?;
        let (nonce, mut text) = (Nonce::assume_unique_for_key(*nonce), text.to_vec());
        let bytes =
            self.cipher().open_in_place(nonce, Aad::from(position(at)), &mut text).ok()?.len();
        text.truncate(bytes);
        Some(text.into())
    }

    fn cipher(&self) -> LessSafeKey {
        let key = blake3::derive_key("holdfast witness cipher", &self.0);
        LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &key).expect("32 bytes"))
    }
}

fn position(at: LogId) -> [u8; 16] {
    (u128::from(at.term) << 64 | u128::from(at.index)).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sealed_entry_opens_only_whole_with_its_key_at_its_position() {
        let (key, at, mail) =
            (SealKey([7; 32]), LogId { term: 3, index: 9 }, b"To: ann@example.org");
        let sealed = key.seal(at, mail);
        assert!(!sealed.windows(7).any(|word| word == b"example"));
        assert_eq!(key.unseal(at, &sealed).as_deref(), Some(&mail[..]));
        assert_eq!(SealKey([8; 32]).unseal(at, &sealed), None);
        assert_eq!(key.unseal(LogId { index: 10, ..at }, &sealed), None);
        for place in 0..sealed.len() {
            let mut flipped = sealed.to_vec();
            flipped[place] ^= 1;
            assert_eq!((key.unseal(at, &flipped), key.unseal(at, &sealed[..place])), (None, None));
        }
        assert_ne!(key.seal(at, b"other")[..=NONCE_LEN], sealed[..=NONCE_LEN]);
    }
}
