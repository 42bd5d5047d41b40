//! Follows the section on encryption in docs/backup.md, and makes the likely mistakes.

use super::{Home, Operator};
use crate::hosts::guide::blocks;

#[test]
#[ignore = "long"]
fn every_command_works_with_an_identity_and_explains_a_wrong_one() {
    let (home, endpoint) = (&Home::new(), None);
    let (dev, operator) = (home.dev(1), Operator { home, endpoint });
    home.dunlin("put k secret").expect(0);
    // Nothing is spilled, so no command needs a folder for temporary files.
    let script = format!(
        "export TMPDIR=/dev/null\n{}
        test $(stat -c %a backup.key) = 600
        dunlin backup create backups/vault
        dunlin backup prune backups/vault --keep-last 1
        dunlin restore backups/vault --keyspace default --as copy --yes -i <(cat spare.key)
        dunlin backup recipient remove backups/vault $(cat spare.pub)
        unset DUNLIN_BACKUP_IDENTITY
        dunlin backup create plain",
        blocks("docs/backup.md", "Encryption").concat()
    );
    assert!(operator.run(&script, 0).err.contains("can still decrypt"));
    assert_eq!(operator.export("copy"), operator.export("default"));
    for (words, code, said) in [
        ("create backups/vault --follow", 7, "--identity"),
        ("list backups/vault -i spare.key", 7, "not a recipient"),
        ("create plain -i backup.key", 7, "not encrypted"),
        ("recipient list plain", 7, "not encrypted"),
        ("create new -i ''", 2, "blank"),
        ("create new -i spare.pub", 2, "is a public key"),
        ("create new -i $(tail -1 spare.key)", 2, "a private key"),
        ("recipient add new spare.key", 2, "a private key"),
        ("keygen backup.key", 1, "exists"),
    ] {
        let err = operator.run(&format!("dunlin backup {words}"), code).err;
        assert!(
            err.contains(said) && !err.contains("KEY-1"),
            "{words}: {err}"
        );
    }
    let empty = operator.run("DUNLIN_BACKUP_IDENTITY= dunlin backup create new", 2);
    assert!(empty.err.contains("unset it"), "{}", empty.err);
    assert!(!home.path("new").exists());
    dev.stop();
}
