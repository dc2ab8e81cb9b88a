//! `many-blocks FOLDER COUNT` replaces the content of a stopped daemon's store with COUNT blocks of zeros, and as many free
//! slots. The data file is sparse, so millions of blocks take no space. They belong to the first volume, and have 64 KiB.
//!
//! The layouts are those of `blockstore/src/mfile.rs` and its modules.

use std::error::Error;
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::Path;

const BLOCK_SIZE: u32 = 64 << 10;
const SEALED: u32 = 2;
/// The format of a store whose data file has no intent log. The daemon adds one.
const WITHOUT_LOG: u32 = 1;

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [folder, count] = &arguments[..] else {
        return Err("usage: many-blocks FOLDER COUNT".into());
    };
    let (folder, count) = (Path::new(folder), count.parse::<u64>()?);
    let slots = 2 * count;

    let mut superblock = fs::read(folder.join("superblock"))?;
    let (fields, crc) = superblock.split_last_chunk_mut().ok_or("the superblock is empty")?;
    fields[8..12].copy_from_slice(&WITHOUT_LOG.to_le_bytes());
    fields[16..24].copy_from_slice(&slots.to_le_bytes());
    *crc = crc32fast::hash(fields).to_le_bytes();
    fs::write(folder.join("superblock"), superblock)?;
    File::create(folder.join("data-current.blk"))?.set_len(slots * u64::from(BLOCK_SIZE))?;

    let create = |name| File::create(folder.join(name)).map(BufWriter::new);
    let (mut names, mut seals) = (create("map-current.blk")?, create("seal-current.blk")?);
    let zeros = crc32fast::hash(&vec![0; BLOCK_SIZE as usize]);
    let seal = [BLOCK_SIZE, zeros, SEALED].map(u32::to_le_bytes).concat();
    for slot in 0..count {
        let name = [1, 1, slot].map(u64::to_le_bytes).concat();
        let crc = crc32fast::hash(&[&slot.to_le_bytes(), &name[..], &seal].concat());
        names.write_all(&name)?;
        seals.write_all(&[&seal[..], &crc.to_le_bytes()].concat())?;
    }
    names.into_inner()?.set_len(slots * 24)?;
    Ok(seals.into_inner()?.set_len(slots * 16)?)
}
