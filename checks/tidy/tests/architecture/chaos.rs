//! No flag or setting of `dunlin serve` can inject a fault.

use crate::workspace::{assert_none, files, read, root, shown, without_comments};

const CHAOS: &str = "node/src/cli/dev/chaos/node/";

/// The ways to make a node fail on purpose. Only the code in [`CHAOS`] uses them.
const SEAMS: [&str; 8] = [
    ".with_harness(",
    "impl Harness for",
    ".intercept(",
    "impl Interceptor for",
    "::wrap_handlers(",
    "impl Gate for",
    ".impair(",
    ".feign_full_disk(",
];

#[test]
fn only_the_hidden_command_of_dev_clusters_injects_faults() {
    let (mut violations, mut entrances, mut unused) = (Vec::new(), Vec::new(), SEAMS.to_vec());
    for file in files(root(), "rs") {
        let (name, code) = (shown(&file), without_comments(&read(&file)));
        if name.starts_with(CHAOS) {
            unused.retain(|it| !code.contains(it));
        } else if name.contains("/src/") {
            let seams = SEAMS.iter().filter(|it| code.contains(**it));
            violations.extend(seams.map(|seam| format!("{name}: {seam}")));
            let lines = code.lines().filter(|it| it.contains("chaos::node"));
            entrances.extend(lines.map(|it| it.trim().to_owned()));
        }
        let is_serve = ["node/src/cli/serve/", "node/src/daemon/"]
            .iter()
            .any(|it| name.starts_with(it));
        if is_serve && code.contains("chaos") {
            violations.push(format!("{name}: chaos"));
        }
    }
    violations.extend(unused.iter().map(|it| format!("{it} is no longer used")));
    assert_none("`serve` cannot inject faults", &violations);
    assert_eq!(
        entrances,
        ["Task::DevNode(serve) => dev::chaos::node::run(&serve, output),"]
    );
}
