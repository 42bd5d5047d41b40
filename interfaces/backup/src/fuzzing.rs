//! The target of `checks/fuzz/`. The tests call it with mutations of a real backup.

use object_store::path::Path;

use crate::format::seal::{Kind, Sealed, close, compress, seal_frame, unseal};
use crate::format::{
    ChunkName, Cipher, Claim, DataKey, Index, KeyFile, KeyName, LeaseName, Manifest, MarkerName,
    Name, Records, RunName, SegmentName, hash,
};

const PLAIN: &Cipher = &Cipher::Plain;

/// Decodes the bytes as every part of a backup: as a file, and under a valid checksum as a frame
/// and as its content.
///
/// # Panics
/// If a decoder does, or if what it returns changes when it is encoded and decoded again.
pub fn decode(bytes: &[u8]) {
    let compressed = compress(bytes);
    sealed::<Manifest>(bytes, &compressed);
    sealed::<Index>(bytes, &compressed);
    sealed::<Claim>(bytes, &compressed);
    let _ = unseal(PLAIN, Kind::Chunk, &seal_frame(PLAIN, Kind::Chunk, bytes));
    encrypted(bytes);
    block(bytes);
    block(&compressed);
    if let Ok(text) = std::str::from_utf8(bytes) {
        name::<RunName>(text);
        name::<SegmentName>(text);
        name::<ChunkName>(text);
        name::<LeaseName>(text);
        name::<MarkerName>(text);
        name::<KeyName>(text);
        let _ = crate::Identity::parse_all(text);
        let _ = crate::Recipient::parse_all(text);
        let _ = text.parse::<crate::Moment>();
    }
}

fn sealed<T: Sealed + PartialEq>(bytes: &[u8], compressed: &[u8]) {
    let wrapped = [bytes, compressed].map(|frame| seal_frame(PLAIN, T::KIND, frame));
    for file in [bytes, &wrapped[0], &wrapped[1]] {
        if let Ok(decoded) = T::decode(PLAIN, file) {
            assert!(T::decode(PLAIN, &decoded.encode(PLAIN)).is_ok_and(|again| again == decoded));
        }
    }
}

fn encrypted(body: &[u8]) {
    let key = DataKey::new([0; 32]);
    let file = |kind| close(kind, Some(key.id), |out| out.extend_from_slice(body));
    let _ = unseal(&key.cipher(""), Kind::Chunk, &file(Kind::Chunk));
    let name = KeyName::of(&key, "");
    let _ = KeyFile::decode(name, &file(Kind::Key)).and_then(|it| it.recipient(name, &key));
}

fn block(frame: &[u8]) {
    let mut records = Records::open(PLAIN, frame, &hash(frame), 0).unwrap_or_default();
    let (mut decoded, mut encoded) = (Vec::new(), Vec::new());
    while let (Ok(Some(partition)), Ok(record)) = (records.partition(), records.take()) {
        record.encode(partition, &mut encoded);
        decoded.push((partition, record));
    }
    let frame = compress(&encoded);
    let mut again = Records::open(PLAIN, &frame, &hash(&frame), 0).expect("it was just encoded");
    for (partition, record) in decoded {
        assert_eq!(again.partition(), Ok(Some(partition)));
        assert_eq!(again.take(), Ok(record));
    }
}

fn name<N: Name>(text: &str) {
    let path = Path::from(text);
    if let Some(name) = N::of_text(path.as_ref()) {
        assert_eq!(name.path(), path);
    }
}
