//! Reads what garbage collection needs if the peers copy the pages: the headers of a block, and its pages only after a miss.

use bytes::Bytes;
use torus_blockstore::{BlockRef, PeerId, Seal, joined_crc, with_pages};

use super::read_stored;
use crate::Error;
use crate::cluster::Cluster;
use crate::log::Part;
use crate::record::{Header, PAGE, decode_header};

/// The headers of a block, and a peer with an intact copy. `None` if the block must be read whole.
pub(crate) async fn read_outline(
    cluster: &Cluster,
    block: BlockRef,
    seal: Seal,
) -> Option<(Vec<Header>, PeerId)> {
    let (holder, outline) = cluster.pool.delegate()?.outline(block).await?;
    Some((decode(block, seal, &outline)?, holder))
}

/// `None` unless the headers and the CRCs in them add up to the seal. So the pages of an intact copy match these CRCs.
fn decode(block: BlockRef, seal: Seal, mut outline: &[u8]) -> Option<Vec<Header>> {
    let (mut headers, mut found) = (Vec::new(), Seal { length: 0, crc: 0 });
    while !outline.is_empty() {
        let header = decode_header(outline, block, found.length).ok()?;
        let bytes = outline.split_off(..header.length as usize)?;
        let crc = joined_crc(found.crc, crc32fast::hash(bytes), bytes.len());
        let length = found.length.checked_add(header.record_length())?;
        found = Seal { length, crc: with_pages(crc, &header.page_crcs) };
        headers.push(header);
    }
    let is_plain = |header: &Header| header.frame.is_none() && header.tags.is_empty();
    (found == seal && headers.iter().all(is_plain)).then_some(headers)
}

/// The bytes of parts of the log. Copies are read from their originals, which are kept until a checkpoint has the copies.
pub(crate) async fn read_parts(cluster: &Cluster, parts: &[Part]) -> Result<Bytes, Error> {
    let original = |part: &Part| if let Part::Copy(page) = part { Some(*page) } else { None };
    let originals = Vec::from_iter(parts.iter().filter_map(original));
    let mut pages = match originals.is_empty() {
        true => Vec::new().into_iter(),
        false => {
            read_stored(cluster, &originals, false, |_, _, page| Some(page)).await?.into_iter()
        }
    };
    let bytes = |part: &Part| match part {
        Part::Bytes(bytes) => bytes.clone(),
        Part::Copy(original) => match pages.next() {
            Some(page) if page.len() == PAGE as usize => page,
            _ => unreachable!("{original:?} was not read as one page"),
        },
    };
    Ok(Vec::from_iter(parts.iter().map(bytes)).concat().into())
}

#[cfg(test)]
mod tests {
    use torus_blockstore::outline;

    use super::*;
    use crate::log::PoolOp;
    use crate::log::tests::Harness;
    use crate::overlay::Untried;
    use crate::recovery::whole_records;

    #[test]
    fn an_outline_has_the_headers_of_an_intact_block() {
        let Harness { mut log, mut overlay, mut map, .. } = Harness::new(1);
        let (mut block, mut bytes) = (None, Vec::new());
        for pages in [3, 2, 1] {
            (0..40).for_each(|page| overlay.zero(100 + 2 * page, 1));
            overlay.write(0, Bytes::from(vec![7; pages * PAGE as usize]));
            for op in log.append(&mut overlay, &mut map, u64::MAX, Untried::Send, |_, _| ()) {
                let PoolOp::Append { append, .. } = op else { panic!("{op:?}") };
                block = Some(append.block);
                bytes.extend(append.data.concat());
            }
        }
        let headers = |bytes: &[u8]| decode(block.unwrap(), Seal::of(bytes), &outline(bytes)?);
        assert_eq!(headers(&bytes), whole_records(block.unwrap(), &bytes));
        assert_eq!(headers(&bytes).unwrap().len(), 3);
        assert_eq!(headers(&bytes[..bytes.len() - 1]), None, "it is cut off");
        bytes[5000] ^= 1;
        assert_eq!(headers(&bytes), None, "a page does not match its header");
    }
}
