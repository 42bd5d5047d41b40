//! A client assumes that a node's "not found" for a chunk comes from the node's own replica.

use dunlin_node::Input;
use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{Level, Status};

use super::chunks::Upload;
use super::net::{Body, Net, value};

#[test]
fn a_replica_that_lacks_a_chunk_does_not_answer_for_a_slow_one() {
    let mut net = Net::new(3);
    let upload = Upload::new(&net, "k", 1, 1000);
    net.hold(|message| {
        let is_write = matches!(&message.body, Body::Request(_, PeerRequest::Register(call))
            if matches!(call.request, RegisterRequest::Write { .. }));
        is_write && message.to == 2
    });
    net.upload(&upload);
    let written = net.operate(0, upload.finish(Level::Quorum));
    assert_eq!(written.status, Status::Ok, "{}", written.message);
    assert_eq!(net.held_of(2, &upload), 0);

    for node in [0, 1] {
        #[expect(deprecated, reason = "it flushes at once")]
        let flushed = net.engines[node].snapshot("flushed");
        assert!(flushed.expect("flushes"));
        net.disks[node].set_cold(100, 0);
        net.paused[node] = Some(Vec::new());
    }
    let request = net.begin(0, upload.read_chunk(0));
    (0..300).for_each(|_| net.pass(10));
    assert_eq!(net.outcome(request).map(|it| it.status), None);
    for read in net.paused[0].take().expect("paused") {
        net.input(0, Input::Read(read.carry_out()));
    }
    assert_eq!(value(&net.wait_for(request)), Some(&upload.value[..]));

    assert_eq!(
        net.operate(2, upload.read_chunk(0)).status,
        Status::NotFound
    );
}
