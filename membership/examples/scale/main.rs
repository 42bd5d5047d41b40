//! Measures how failure detection and placement behave in large clusters, without any network.
//! docs/scale.md shows the result.
//!
//! ```text
//! cargo run -r -F examples -p dunlin-membership --example scale -- 100 400 1600 > scale.txt
//! python3 membership/examples/scale/plot.py < scale.txt > docs/scale.svg
//! ```

mod failures;
#[path = "../../src/swim/tests/net.rs"]
#[allow(dead_code, reason = "the tests use more of it")]
mod net;
mod placement;

use dunlin_membership::{Swim, SwimConfig, SwimEffect};

fn main() {
    let sizes: Vec<u64> = std::env::args()
        .skip(1)
        .map(|size| size.parse().expect("the arguments are numbers of nodes"))
        .collect();
    let sizes = if sizes.is_empty() { vec![100] } else { sizes };
    placement::measure(&sizes);
    failures::measure(&sizes);
}
