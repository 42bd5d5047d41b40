//! The bytes of the former names that version 3 adds to a topology.

use dunlin_protocol::{Epoch, Extension, FormerName, Keyspace, KeyspaceId, Millis, Version};

#[test]
fn former_names_keep_their_bytes_and_need_version_3() {
    let (mut extension, keyspace) = (
        Extension::of(Version(3)),
        Keyspace::new(KeyspaceId(2), "live", 0),
    );
    extension
        .former_names
        .push(FormerName::of(&keyspace, Some(Epoch(7)), Millis(9)));
    let bytes = b"\x82\xa7version\x03\xacformer_names\x91\x84\xa4name\xa4live\xa8keyspace\x02\
                  \xaereserved_since\x07\xa5until\x09";
    assert_eq!(rmp_serde::to_vec_named(&extension).expect("encoded"), bytes);
    assert_eq!(extension.validate(), Ok(()));
    extension.version = Version(2);
    assert!(extension.validate().is_err());
}
