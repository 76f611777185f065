//! Fuzzes the file format of cold tables. The first byte selects the meaning of the rest: the
//! payload of a plain or compressed block, whose checksum is recomputed, or the manifest of a tree.

use basalt_core::base::BucketId;
use basalt_core::base::codec::{Reader, Writer};
use basalt_core::runtime::{DiskOp, FileId, Rng, WorkMeter};
use basalt_core::storage::lsm::block::{Block, BlockBuilder, FramePosition};
use basalt_core::storage::lsm::{
    Access, Disk, DiskFuture, FileSpace, Options, RunWriter, Tree, TreeKind,
};
use basalt_storage::model_disk::ModelDisk;

use crate::{Seeds, block_on};

/// The selector of a manifest. Every other selector is the codec of a block.
const MANIFEST: u8 = 255;
const POSITION: FramePosition = FramePosition { file: 7, offset: 4_096 };
/// The bytes of a frame that precede its codec, and those that follow its payload.
const FRAME_FIELD_BYTES: usize = 4;
const OPTIONS: Options = Options {
    block_bytes: 256,
    partition_blocks: 4,
    file_bytes: 1_024,
    read_ahead_blocks: 2,
    runs_before_compaction: 2,
};

/// A disk that is never used, because decoding a manifest reads no file.
#[derive(Debug)]
struct NoDisk;

impl Disk for NoDisk {
    fn submit_op(&self, op: DiskOp) -> DiskFuture {
        panic!("unexpected {op:?}")
    }

    fn new_file_id(&self) -> FileId {
        FileId(0)
    }
}

pub fn run(data: &[u8]) {
    match data.split_first() {
        Some((&MANIFEST, bytes)) => check_manifest(bytes),
        Some((codec, payload)) => check_block(*codec, payload),
        None => {}
    }
}

fn entries(block: &Block) -> Vec<(&[u8], Option<&[u8]>)> {
    (0..block.count()).map(|at| (block.key(at), block.value(at))).collect()
}

fn check_block(codec: u8, payload: &[u8]) {
    let mut frame = Vec::new();
    POSITION.write(codec, payload, &mut frame);
    assert!(Block::decode(FramePosition { offset: 0, ..POSITION }, &frame).is_none());
    let Some(block) = Block::decode(POSITION, &frame) else { return };
    let decoded = entries(&block);
    if !decoded.is_sorted_by(|a, b| a.0 < b.0) {
        return;
    }
    let (mut builder, mut encoded) = (BlockBuilder::default(), Vec::new());
    for (at, (key, value)) in decoded.iter().enumerate() {
        assert_eq!(block.lower_bound(key), at);
        builder.add(key, *value);
    }
    builder.finish(POSITION, &mut encoded);
    assert_eq!(entries(&Block::decode(POSITION, &encoded).expect("a valid block")), decoded);
}

fn decode_manifest(bytes: &[u8]) -> Option<Tree> {
    let space = FileSpace::new(Box::new(NoDisk), OPTIONS, Rng::from_u64(0), &WorkMeter::default());
    Tree::read_manifest(&mut Reader::new(bytes.to_vec().into(), "manifest"), TreeKind::Rows, &space)
        .ok()
}

fn encode_manifest(tree: &Tree) -> Vec<u8> {
    let mut writer = Writer::new();
    tree.write_manifest(&mut writer);
    writer.as_slice().to_vec()
}

fn check_manifest(bytes: &[u8]) {
    let Some(tree) = decode_manifest(bytes) else { return };
    // No block is cached, so a lookup must not find a value.
    assert!(!matches!(tree.get(&[0, 1, 5], Access::Lookup), Ok(Some(_))));
    let encoded = encode_manifest(&tree);
    assert_eq!(encode_manifest(&decode_manifest(&encoded).expect("a valid manifest")), encoded);
}

/// Returns the input for a block with `count` entries, whose values are `value`, except for a
/// tombstone.
fn block_seed(count: u8, value: &[u8]) -> Vec<u8> {
    let (mut builder, mut frame) = (BlockBuilder::default(), Vec::new());
    (0..count).for_each(|key| builder.add(&[0, 1, key], (key != 1).then_some(value)));
    builder.finish(POSITION, &mut frame);
    frame[FRAME_FIELD_BYTES..frame.len() - FRAME_FIELD_BYTES].to_vec()
}

pub fn seeds() -> Seeds {
    vec![
        ("plain-block".into(), block_seed(2, b"row")),
        ("compressed-block".into(), block_seed(12, b"a row that repeats")),
        ("manifest".into(), [&[MANIFEST][..], &manifest_seed()].concat()),
    ]
}

/// Returns the manifest of a tree with two runs and a dropped bucket.
fn manifest_seed() -> Vec<u8> {
    block_on(&mut ModelDisk::default(), |disk| async move {
        let space =
            FileSpace::new(Box::new(disk), OPTIONS, Rng::from_u64(0), &WorkMeter::default());
        let mut tree = Tree::new(TreeKind::Rows);
        for bucket in [1, 2] {
            let mut writer = RunWriter::new(&space, &tree);
            (0..8).for_each(|key| writer.add(&[0, bucket, key], Some(b"row")));
            tree.add_run(writer.finish().await.expect("the disk does not fail"));
            tree.drop_bucket(BucketId(3));
        }
        encode_manifest(&tree)
    })
}
