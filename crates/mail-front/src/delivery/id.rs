//! What a mail that is sent again is known by. The store adds the digest of its content.

use mail_mime::fields;

/// The sender's queue id, as it said or wrote into its `Received` field. Without such a field, equal bytes may well be
/// two mails.
pub fn of(queue_id: Option<&str>, message: &[u8]) -> String {
    let received = fields::first(message, "Received")
        .map(|field| String::from_utf8_lossy(&field.unfolded()).into_owned());
    let written = received.as_deref().and_then(|text| {
        let mut words = text.split([' ', '\t', ';']).filter(|word| !word.is_empty());
        words.by_ref().find(|word| word.eq_ignore_ascii_case("id")).and(words.next())
    });
    match queue_id.or(written) {
        Some(id) => {
            id.chars().take(200).map(|it| if it.is_ascii_graphic() { it } else { '?' }).collect()
        }
        // One word for all would be as safe, but deliveries of one id wait for each other.
        None if received.is_some() => {
            blake3::hash(&message[..message.len().min(2_048)]).to_hex()[..16].to_owned()
        }
        None => uuid::Uuid::new_v4().to_string(),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn without_a_queue_id_mails_still_have_ids_of_their_own() {
        let [one, again, other] = ["a", "a", "b"]
            .map(|text| super::of(None, format!("Received: by mx\r\n\r\n{text}").as_bytes()));
        assert!(one == again && one != other);
    }
}
