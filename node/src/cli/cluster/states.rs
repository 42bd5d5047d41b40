//! [`States`]: the states of all nodes, concluded from their answers. A node knows its own health,
//! but only the others know whether they reach it.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_client::{ClusterStatus, Error, Health, NodeId};
use dunlin_protocol::availability::{Access, Report, Reports};
use dunlin_protocol::{Epoch, NodeList, PreferenceList, Replicas, Status, Topology};

/// The answer of each member, or the error if it did not answer.
pub(super) struct States(BTreeMap<NodeId, Result<Answer, NoResponse>>);

/// What a node says about itself and the others.
pub(super) struct Answer {
    health: Health,
    reason: String,
    epoch: Epoch,
    /// The nodes that it reaches, including itself.
    reaches: BTreeSet<NodeId>,
}

/// The error of a node that did not answer.
struct NoResponse {
    status: Status,
    message: String,
}

/// The state of a node, as one word and a reason.
pub(super) struct State {
    pub(super) word: &'static str,
    /// Empty if the node is ready, and has nothing to note.
    pub(super) reason: String,
}

/// Whether quorum writes reach a majority of replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum QuorumWrites {
    /// They do for every key.
    Work,
    /// They may not for some keys, or it is unknown whether some nodes accept writes.
    Doubtful,
    /// They do for no key.
    Fail,
}

impl Answer {
    pub(super) fn of(status: &ClusterStatus) -> Self {
        Self {
            health: status.health,
            reason: status.reason.clone(),
            epoch: status.epoch,
            reaches: status
                .members
                .iter()
                .filter(|member| member.alive)
                .map(|member| member.node)
                .collect(),
        }
    }
}

impl State {
    pub(super) fn is_ready(&self) -> bool {
        self.word == Health::Ready.word()
    }

    pub(super) fn is_overloaded(&self) -> bool {
        self.reason.starts_with(Report::OVERLOADED)
    }
}

impl QuorumWrites {
    /// Returns a stable word for machines.
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Work => "work",
            Self::Doubtful => "doubtful",
            Self::Fail => "fail",
        }
    }

    pub(super) fn sentence(self) -> &'static str {
        match self {
            Self::Work => "writes at quorum work",
            Self::Doubtful => "writes at quorum may fail",
            Self::Fail => "writes at quorum fail",
        }
    }
}

impl States {
    pub(super) fn new<'a>(
        answers: impl Iterator<Item = (NodeId, Result<Answer, &'a Error>)>,
    ) -> Self {
        let silence = |error: &Error| match error {
            // The error's full text has general advice, which does not fit a single node.
            Error::Refused {
                status, message, ..
            } => NoResponse {
                status: *status,
                message: message.clone(),
            },
            Error::TimedOut { message, .. } => NoResponse {
                status: error.status(),
                message: message.clone(),
            },
            other => NoResponse {
                status: other.status(),
                message: other.to_string(),
            },
        };
        Self(
            answers
                .map(|(node, answer)| (node, answer.map_err(silence)))
                .collect(),
        )
    }

    pub(super) fn state(&self, node: NodeId) -> State {
        let (word, reason) = match self.0.get(&node) {
            Some(Ok(own)) => self.state_of_answering(node, own),
            Some(Err(silence)) => self.state_of_silent(node, silence),
            None => ("down", "it was not asked".to_owned()),
        };
        State { word, reason }
    }

    fn state_of_answering(&self, node: NodeId, own: &Answer) -> (&'static str, String) {
        let newest = self
            .answers()
            .map(|(_, answer)| answer.epoch)
            .max()
            .unwrap_or_default();
        let apart = self
            .answers()
            .filter(|(_, answer)| !answer.reaches.contains(&node))
            .map(|(other, _)| other);
        let apart = names(apart);
        match own.health {
            // A node that does not reach a majority cannot confirm its clock either, so `apart`
            // explains more.
            Health::Ready | Health::Lagging | Health::Starting if apart.count > 0 => {
                let mut reason = format!(
                    "{apart} {} not reach it: check the network between them, which must carry UDP",
                    apart.verb("does", "do")
                );
                if !own.reason.is_empty() {
                    reason = format!("{reason}. Besides, {}", own.reason);
                }
                ("apart", reason)
            }
            Health::Ready if own.epoch < newest => {
                let reason = format!(
                    "it has epoch {} of the topology, and other nodes have epoch {newest}",
                    own.epoch
                );
                (Health::Lagging.word(), reason)
            }
            health => (health.word(), own.reason.clone()),
        }
    }

    fn state_of_silent(&self, node: NodeId, silence: &NoResponse) -> (&'static str, String) {
        let NoResponse { status, message } = silence;
        if *status == Status::Unauthenticated {
            let advice = format!(
                "check its certificate and ca.pem (`dunlin node renew {node}` gets it a new one)"
            );
            let reason = format!("{message}: {advice}");
            return ("untrusted", reason);
        }
        let message = if message.is_empty() {
            "no answer in time"
        } else {
            message
        };
        let reaching = names(
            self.answers()
                .filter(|(_, answer)| answer.reaches.contains(&node))
                .map(|(other, _)| other),
        );
        if reaching.count == 0 {
            return (
                "down",
                format!(
                    "{message}, and no other node reaches it: check whether it runs, and read its log"
                ),
            );
        }
        let reach = reaching.verb("reaches", "reach");
        let reason = format!(
            "{message}, though {reaching} still {reach} it: it may have just stopped, hang or be overloaded, or this \
             machine may have no connection to it"
        );
        ("silent", reason)
    }

    /// Returns whether quorum writes work: for each key there must be a node that reaches a
    /// majority of the key's replicas.
    pub(super) fn quorum_writes(&self, topology: &Topology) -> QuorumWrites {
        // Keyspaces share assignments, and one may be left that no keyspace uses.
        let used: BTreeSet<_> = topology.live_keyspaces().map(|k| k.assignment).collect();
        let used = used
            .into_iter()
            .map(|at| &topology.assignments[usize::from(at)]);
        self.writes_to(&used.flat_map(|a| &a.partitions).collect())
    }

    fn writes_to(&self, replicas: &BTreeSet<&Replicas>) -> QuorumWrites {
        let lists: Vec<_> = replicas.iter().map(|r| PreferenceList::new(r)).collect();
        let reports = self.reports();
        if lists
            .iter()
            .all(|it| reports.has_quorum(it, Access::CertainWrite))
        {
            QuorumWrites::Work
        } else if lists.iter().any(|it| reports.has_quorum(it, Access::Write)) {
            QuorumWrites::Doubtful
        } else {
            QuorumWrites::Fail
        }
    }

    pub(super) fn reports(&self) -> Reports {
        let mut reports = Reports::default();
        for (node, it) in self.answers() {
            reports.insert(node, Report::new(it.health, &it.reason, it.reaches.clone()));
        }
        reports
    }

    fn answers(&self) -> impl Iterator<Item = (NodeId, &Answer)> {
        self.0
            .iter()
            .filter_map(|(node, answer)| Some((*node, answer.as_ref().ok()?)))
    }
}

/// A list of nodes for a sentence.
struct Names {
    text: String,
    count: usize,
}

impl Names {
    fn verb(&self, one: &'static str, several: &'static str) -> &'static str {
        if self.count == 1 { one } else { several }
    }
}

impl std::fmt::Display for Names {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

fn names(nodes: impl Iterator<Item = NodeId>) -> Names {
    let nodes: BTreeSet<NodeId> = nodes.collect();
    Names {
        text: NodeList(&nodes).to_string(),
        count: nodes.len(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(health: Health, reaches: &[u64]) -> Result<Answer, NoResponse> {
        let reason = if health == Health::Ready {
            String::new()
        } else {
            "its own reason".to_owned()
        };
        Ok(Answer {
            health,
            reason,
            epoch: Epoch(1),
            reaches: reaches.iter().copied().map(NodeId).collect(),
        })
    }

    fn silence(status: Status, message: &str) -> Result<Answer, NoResponse> {
        Err(NoResponse {
            status,
            message: message.to_owned(),
        })
    }

    /// `states` has the word and a part of the reason for each node.
    fn check(
        answers: [Result<Answer, NoResponse>; 3],
        states: [(&str, &str); 3],
        writes: QuorumWrites,
    ) {
        let all = States((1..).map(NodeId).zip(answers).collect());
        for (node, (word, part)) in (1..).map(NodeId).zip(states) {
            let state = all.state(node);
            assert!(
                state.word == word && state.reason.contains(part),
                "{node} {}: {}",
                state.word,
                state.reason
            );
            assert_eq!(state.is_ready(), state.reason.is_empty());
        }
        assert_eq!(
            all.writes_to(&[&Replicas::founded(Epoch(1), [1, 2, 3].map(NodeId))].into()),
            writes
        );
    }

    const READY: (&str, &str) = ("ready", "");

    #[test]
    fn nodes_that_do_not_reach_each_other_are_not_ready() {
        let ready = |reaches: &[u64]| answer(Health::Ready, reaches);
        let silent = || silence(Status::Connect, "");
        check(
            [ready(&[1, 2, 3]), ready(&[1, 2, 3]), ready(&[1, 2, 3])],
            [READY; 3],
            QuorumWrites::Work,
        );
        let apart = [
            ("apart", "node 2 does not reach it"),
            ("apart", "node 1 does not reach it"),
        ];
        check(
            [ready(&[1, 3]), ready(&[2, 3]), ready(&[1, 2, 3])],
            [apart[0], apart[1], READY],
            QuorumWrites::Work,
        );
        // Node 3 hangs. At first the others do not notice.
        let hangs = ("silent", "though nodes 1 and 2 still reach it");
        check(
            [ready(&[1, 3]), ready(&[2, 3]), silent()],
            [apart[0], apart[1], hangs],
            QuorumWrites::Doubtful,
        );
        let down = ("down", "no other node reaches it");
        check(
            [ready(&[1]), ready(&[2]), silent()],
            [apart[0], apart[1], down],
            QuorumWrites::Fail,
        );
        let starting = [(
            "apart",
            "reach it: check the network between them, which must carry UDP. Besides, its own reason",
        ); 2];
        let alone = |node| answer(Health::Starting, &[node]);
        check(
            [alone(1), alone(2), silent()],
            [starting[0], starting[1], down],
            QuorumWrites::Fail,
        );
    }

    #[test]
    fn a_node_that_does_not_answer_is_shown_with_the_real_error() {
        let ready = |reaches: &[u64]| answer(Health::Ready, reaches);
        let expired = || {
            silence(
                Status::Unauthenticated,
                "the certificate of a:1 has expired",
            )
        };
        let untrusted = ("untrusted", "a:1 has expired: check its certificate");
        for reached in [&[1, 2, 3][..], &[1, 2]] {
            check(
                [ready(reached), ready(reached), expired()],
                [READY, READY, untrusted],
                QuorumWrites::Work,
            );
        }
        let refuses = silence(Status::Overloaded, "a:1 refuses: too many connections");
        let silent = (
            "silent",
            "a:1 refuses: too many connections, though nodes 1 and 2 still",
        );
        check(
            [ready(&[1, 2, 3]), ready(&[1, 2, 3]), refuses],
            [READY, READY, silent],
            QuorumWrites::Work,
        );
    }

    #[test]
    fn nodes_that_ignore_a_step_of_their_clocks_take_writes() {
        for (reason, writes) in [
            (Report::CLOCK_DIFFERS, QuorumWrites::Work),
            ("its disk", QuorumWrites::Doubtful),
        ] {
            let lagging = || {
                answer(Health::Lagging, &[1, 2, 3]).map(|it| Answer {
                    reason: reason.to_owned(),
                    ..it
                })
            };
            check(
                [lagging(), lagging(), lagging()],
                [("lagging", reason); 3],
                writes,
            );
        }
    }

    #[test]
    fn full_and_failed_replicas_take_no_writes() {
        let all = |health| answer(health, &[1, 2, 3]);
        let state = |word| (word, "its own reason");
        check(
            [all(Health::Ready), all(Health::Full), all(Health::Failed)],
            [READY, state("full"), state("failed")],
            QuorumWrites::Fail,
        );
        check(
            [
                all(Health::Ready),
                all(Health::Suspect),
                all(Health::Failed),
            ],
            [READY, state("suspect"), state("failed")],
            QuorumWrites::Doubtful,
        );
    }
}
