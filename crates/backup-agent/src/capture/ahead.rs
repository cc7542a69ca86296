//! Bodies that were uploaded ahead of their segment.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use backup::{BodyLocation, ObjectName};
use mailbox::keys::BodyDigest;
use tokio::time::Instant;

use crate::context::Context;
use crate::source::bodies::Bodies;

/// An older object is not reused, because its lock would end too long before that of the segment.
const REUSED_FOR: Duration = Duration::from_secs(86_400);

/// What the captures of one database have uploaded since its last segment.
pub struct Ahead {
    number: u64,
    started: Instant,
    objects: Vec<ObjectName>,
    /// The position in `objects`, the offset, the length and the size. This takes half the memory of a location.
    places: BTreeMap<BodyDigest, [u32; 4]>,
}

impl Ahead {
    /// Continues with what earlier attempts have uploaded, or starts with nothing ahead of the segment `number`.
    pub fn resume(earlier: Option<Self>, number: u64) -> Self {
        let is_useful = |it: &Self| !it.objects.is_empty() && it.started.elapsed() < REUSED_FOR;
        let (objects, places) = (Vec::new(), BTreeMap::new());
        earlier.filter(is_useful).unwrap_or(Self {
            number,
            started: Instant::now(),
            objects,
            places,
        })
    }

    /// The number in the names of its objects. No segment refers to them yet, so expiry must be told to spare them.
    pub fn number(&self) -> u64 {
        self.number
    }

    pub fn location(&self, hash: &BodyDigest) -> Option<BodyLocation> {
        let [object, offset, length, size] = *self.places.get(hash)?;
        Some(BodyLocation {
            object: self.objects[object as usize],
            offset: offset.into(),
            length,
            size,
        })
    }

    /// Uploads all these bodies, and notes those that no copy has.
    pub(super) async fn upload(
        &mut self,
        context: &Context,
        bodies: &mut Bodies<'_>,
        missing: &mut HashSet<BodyDigest>,
    ) -> anyhow::Result<()> {
        loop {
            let _turn = context.packing.acquire().await?;
            let mut writer = context.repository.body_writer(self.number);
            while !writer.is_full()
                && let Some((hash, body)) = bodies.next().await?
            {
                match body {
                    Some(body) => writer.add(&hash, &body)?,
                    None => missing.extend([hash]),
                }
            }
            if writer.bytes() == 0 {
                return Ok(());
            }
            let (object, locations) = writer.finish();
            context.upload(&object).await?;
            context.health.uploaded_bodies.inc_by(locations.len() as u64);
            for (hash, at) in locations {
                let place = [self.objects.len() as u32, at.offset.try_into()?, at.length, at.size];
                self.places.insert(hash, place);
            }
            self.objects.push(object.name);
        }
    }
}
