//! The tokens that version 3 adds to the agent of a hello.

use dunlin_protocol::message::{Hello, Origin};
use dunlin_protocol::{DataId, Millis, NodeId, Version};

fn hello(newest: u16, agent: &str) -> Hello {
    Hello {
        versions: (Version(1), Version(newest)),
        agent: agent.to_owned(),
        ..Hello::new(None, None)
    }
}

#[test]
fn tokens_keep_their_bytes_and_need_version_3() {
    let origin = Origin::new(DataId(0xab), Millis(0x1f), true);
    let full = |newest| {
        hello(newest, "x")
            .with_callee(NodeId(10), DataId(0xcd))
            .with_origin(origin)
    };
    assert_eq!(full(2).agent, "x");
    assert_eq!(full(3).agent, "x callee/a.cd origin/ab.1f.1");
    assert_eq!(full(3).origin(), Some(origin));
    assert_eq!(full(3).expected_of(NodeId(10)), Some(DataId(0xcd)));
    assert_eq!(full(3).expected_of(NodeId(11)), None);
    for malformed in [
        "",
        "origin/",
        "origin/1.2",
        "origin/1.z.0",
        "origin/1.10000000000000000.0",
    ] {
        assert_eq!(hello(3, malformed).origin(), None);
    }
}
