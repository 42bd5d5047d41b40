//! The bytes of the region-aware default levels that version 3 adds.

use std::time::Duration;

use dunlin_protocol::message::ClientRequest;
use dunlin_protocol::{
    Change, Consistency, Epoch, Extension, KeyspaceId, KeyspaceSettings, Version,
};

use super::check;

const GOLDEN: &str = include_str!("../../../../checks/compat/snapshots/wire-3-levels.txt");
const ID: KeyspaceId = KeyspaceId(2);

fn local_reads() -> KeyspaceSettings {
    KeyspaceSettings::default().read_level(Consistency::LocalQuorum)
}

fn alter(settings: KeyspaceSettings) -> ClientRequest {
    let change = Change::AlterKeyspace {
        keyspace: ID,
        settings: settings.basic,
    };
    ClientRequest::ConfigureKeyspace(change, settings.extended, Epoch(7))
}

#[test]
fn the_message_keeps_its_bytes_and_rights() {
    let kept = local_reads().keep_deleted(Duration::from_millis(5));
    let requests = [local_reads(), kept].map(alter);
    check(
        (GOLDEN, "ClientConfigureKeyspace"),
        &requests,
        ClientRequest::write,
        ClientRequest::read,
    );
    let administered = requests.map(|it| it.needs().expect("a right").0);
    assert_eq!(administered, [ID, KeyspaceId::SYSTEM]);
}

#[test]
fn default_levels_keep_their_bytes_and_need_version_3() {
    let mut extension = Extension::of(Version(3));
    extension.levels.insert(ID, local_reads().extended.levels);
    let bytes = b"\x82\xa7version\x03\xa6levels\x81\x02\x82\xa4read\xabLocalQuorum\xa5write\xc0";
    assert_eq!(rmp_serde::to_vec_named(&extension).expect("encoded"), bytes);
    assert_eq!(extension.validate(), Ok(()));
    extension.version = Version(2);
    assert!(extension.validate().is_err());
}
