//! The volumes of the state, by their IDs. A copy for a snapshot shares them, and the nodes of the tree stay small: with
//! ascending keys, half of each is empty.

use std::collections::BTreeMap;
use std::collections::btree_map::Values;
use std::iter::Map;
use std::ops::{Index, RangeFrom};
use std::sync::Arc;

use minicbor::encode::{self, Write};
use minicbor::{Decode, Decoder, Encode, Encoder, decode};
use torus_blockstore::VolumeId;

use crate::model::Volume;

/// Unlike an opaque type, it borrows the map only until its last use.
type Volumes<'a> = Map<Values<'a, VolumeId, Arc<Volume>>, fn(&Arc<Volume>) -> &Volume>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct VolumeMap(BTreeMap<VolumeId, Arc<Volume>>);

impl VolumeMap {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn contains_key(&self, id: &VolumeId) -> bool {
        self.0.contains_key(id)
    }

    pub(crate) fn get(&self, id: &VolumeId) -> Option<&Volume> {
        self.0.get(id).map(Arc::as_ref)
    }

    pub(crate) fn get_mut(&mut self, id: &VolumeId) -> Option<&mut Volume> {
        self.0.get_mut(id).map(Arc::make_mut)
    }

    pub(crate) fn insert(&mut self, id: VolumeId, volume: Volume) -> Option<Arc<Volume>> {
        self.0.insert(id, Arc::new(volume))
    }

    pub(crate) fn remove(&mut self, id: &VolumeId) -> Option<Volume> {
        self.0.remove(id).map(Arc::unwrap_or_clone)
    }

    pub(crate) fn values(&self) -> Volumes<'_> {
        self.0.values().map(Arc::as_ref)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut Volume> {
        self.0.values_mut().map(Arc::make_mut)
    }

    pub(crate) fn range(&self, ids: RangeFrom<VolumeId>) -> impl Iterator<Item = &Volume> {
        self.0.range(ids).map(|(_, volume)| &**volume)
    }

    /// A volume with its ancestors and descendants. A clone has a higher ID than its parent.
    pub(crate) fn family(&self, id: VolumeId) -> BTreeMap<VolumeId, &Volume> {
        let mut family = BTreeMap::new();
        for volume in self.range(id..) {
            if volume.id == id || volume.parent.is_some_and(|it| family.contains_key(&it.volume)) {
                family.insert(volume.id, volume);
            }
        }
        let ancestors = std::iter::successors(self.get(&id), |it| self.get(&it.parent?.volume));
        family.extend(ancestors.map(|volume| (volume.id, volume)));
        family
    }
}

impl Index<&VolumeId> for VolumeMap {
    type Output = Volume;

    fn index(&self, id: &VolumeId) -> &Volume {
        &self.0[id]
    }
}

/// As a plain map.
impl<C> Encode<C> for VolumeMap {
    fn encode<W: Write>(
        &self,
        to: &mut Encoder<W>,
        context: &mut C,
    ) -> Result<(), encode::Error<W::Error>> {
        to.map(self.len() as u64)?;
        self.0.iter().try_for_each(|(id, volume)| {
            to.encode_with(id, context)?.encode_with(&**volume, context)?.ok()
        })
    }
}

impl<'b, C> Decode<'b, C> for VolumeMap {
    fn decode(from: &mut Decoder<'b>, context: &mut C) -> Result<Self, decode::Error> {
        let entries =
            from.map_iter_with(context)?.map(|entry| entry.map(|(id, it)| (id, Arc::new(it))));
        entries.collect::<Result<_, _>>().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use torus_blockstore::BlockSpec;

    use super::*;
    use crate::model::{Parent, SnapshotId};

    #[test]
    fn a_family_has_ancestors_and_descendants_but_no_siblings() {
        let id = |id| VolumeId::new(id).unwrap();
        let mut map = VolumeMap::default();
        for (own, parent) in (1..).zip([0, 1, 1, 0, 2, 5, 3]) {
            let parent = VolumeId::new(parent).map(|volume| Parent {
                volume,
                snapshot: SnapshotId(1),
                needed_by_head: true,
            });
            let new = Volume::new(id(own), String::new(), 1, BlockSpec::default());
            map.insert(id(own), Volume { parent, ..new });
        }
        let family = |of| Vec::from_iter(map.family(id(of)).keys().map(|it| it.get()));
        assert_eq!([2, 4, 9].map(family), [vec![1, 2, 5, 6], vec![4], vec![]]);
    }
}
