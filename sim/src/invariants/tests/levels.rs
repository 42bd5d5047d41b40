//! Which writes a read at each level may miss.

use std::time::Duration;

use dunlin_client::Consistency::{self, Bounded, EachQuorum, LocalOne, LocalQuorum, Session};
use dunlin_client::Level;

use crate::History;
use crate::invariants::LevelsHold;

const QUORUM: Consistency = Consistency::Level(Level::Quorum);
const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn a_read_misses_only_what_its_level_allows() {
    // The levels of a write and a read, who reads two seconds later, and whether it may miss.
    for (written, read, reader, may_miss) in [
        (QUORUM, QUORUM, "far", false),
        (LocalQuorum, QUORUM, "near", true),
        (QUORUM, LocalQuorum, "near", true),
        (EachQuorum, LocalQuorum, "far", false),
        (EachQuorum, LocalOne, "near", true),
        (LocalQuorum, LocalQuorum, "near", false),
        (LocalQuorum, LocalQuorum, "far", true),
        (LocalQuorum, Bounded(SECOND), "far", false),
        (LocalQuorum, Bounded(2 * SECOND), "far", true),
        (LocalOne, Bounded(SECOND), "near", true),
        (Session, Session, "traveller", false),
        (Session, Session, "near", true),
        (LocalOne, Session, "traveller", true),
    ] {
        for found in [None, Some(1)] {
            let history = History::<i64>::new();
            let writer = history.client("writer").in_region("eu");
            writer.write("key", 1).at(written).done();
            tokio::time::sleep(2 * SECOND).await;
            let session = match reader {
                "near" => history.client(reader).in_region("eu"),
                "far" => history.client(reader).in_region("us"),
                _ => writer.in_region("us"),
            };
            session.read("key").at(read).returned(found);
            let holds = history.check(LevelsHold::new()).is_ok();
            assert_eq!(
                holds,
                may_miss || found.is_some(),
                "{written} {read} {reader}"
            );
        }
    }
}

#[test]
fn a_session_keeps_the_covered_writes_that_it_has_read() {
    for (written, first_read, may_miss) in [
        (QUORUM, Session, false),
        (QUORUM, LocalOne, true),
        (LocalOne, Session, true),
    ] {
        let history = History::<i64>::new();
        history.client("writer").write("key", 1).at(written).done();
        let reader = history.client("reader");
        reader.read("key").at(first_read).returned(Some(1));
        reader.read("key").at(Session).returned(None);
        let holds = history.check(LevelsHold::new()).is_ok();
        assert_eq!(holds, may_miss, "{written} {first_read}");
    }
}
