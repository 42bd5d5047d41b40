//! `Run`: one read against a cluster, and the requests that make the cluster's history.

use dunlin_protocol::register::{RegisterReply, RegisterRequest, Want};
use dunlin_protocol::{
    Ancestor, Answer, Ballot, Level, Quorums, Record, ReplicaSet, Stamp, Status, Tick,
};
use dunlin_quorum::{Read, ReadEffect, ReadEnding, Target};

use crate::cluster::{Cluster, DEADLINE, DISK_FULL, SPECULATE_AFTER, record, stamp};

/// What a replica does with requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Does {
    Serve,
    /// Serves this many requests, and then loses the connection.
    ServeThenLose(usize),
    /// Serves this many requests, and then does not answer.
    ServeThenHang(usize),
    /// Refuses what needs space.
    Full,
    Refuse(Status),
    NotSent,
}

pub(crate) use Does::{NotSent, Refuse, Serve, ServeThenHang, ServeThenLose};

/// A read against a cluster. Requests arrive in the order in which they are sent.
pub(crate) struct Run {
    pub(crate) cluster: Cluster,
    does: Vec<Does>,
    pub(crate) read: Read,
    now: Tick,
    pub(crate) ending: Option<ReadEnding>,
    /// The requests sent, each with its replica and kind.
    pub(crate) sent: Vec<(usize, &'static str)>,
    /// Requests of others, which reach the replicas before the read's request with this number.
    meanwhile: Option<(usize, Vec<(usize, RegisterRequest)>)>,
}

impl Run {
    pub(crate) fn new(cluster: Cluster, level: &str, want_value: bool) -> Self {
        let replicas = cluster.registers.len();
        let level: Level = level.parse().expect(level);
        let target = Target {
            scope: Default::default(),
            quorums: Quorums::majority(replicas),
            replicas,
            alive: ReplicaSet::first(replicas),
            level,
            deadline: DEADLINE,
        };
        let order: Vec<usize> = (0..replicas).collect();
        let read = Read::new(target, &order, want_value, SPECULATE_AFTER);
        let does = vec![Serve; replicas];
        Self {
            cluster,
            does,
            read,
            now: Tick(0),
            ending: None,
            sent: Vec::new(),
            meanwhile: None,
        }
    }

    pub(crate) fn does(mut self, does: &[(usize, Does)]) -> Self {
        does.iter()
            .for_each(|(replica, does)| self.does[*replica] = *does);
        self
    }

    pub(crate) fn meanwhile(
        mut self,
        before: usize,
        requests: &[(&[usize], RegisterRequest)],
    ) -> Self {
        let each = requests
            .iter()
            .flat_map(|(to, request)| to.iter().map(|r| (*r, request.clone())))
            .collect();
        self.meanwhile = Some((before, each));
        self
    }

    /// Runs the read to its end. Time passes only when nothing else is left to do.
    pub(crate) fn run(mut self) -> Self {
        self.read.start(self.now);
        loop {
            while let Some(effect) = self.read.poll_effect() {
                match effect {
                    ReadEffect::Send { replica, request } => self.send(replica, &request),
                    ReadEffect::Finish(ending) => {
                        assert_eq!(self.ending.replace(ending), None, "one ending")
                    }
                }
            }
            match self.read.poll_timeout() {
                Some(at) => {
                    self.now = self.now.max(at);
                    self.read.handle_timeout(self.now);
                }
                None => break,
            }
        }
        assert!(self.read.is_done());
        self
    }

    fn send(&mut self, replica: usize, request: &RegisterRequest) {
        if let Some((_, requests)) = self
            .meanwhile
            .take_if(|(before, _)| *before == self.sent.len())
        {
            requests
                .iter()
                .for_each(|(to, request)| drop(self.cluster.handle(*to, request)));
        }
        self.sent.push((replica, kind(request)));
        let answer = match &mut self.does[replica] {
            Does::Full if self.cluster.needs_space(replica, request) => DISK_FULL,
            Serve | Does::Full => Answer::Reply(self.cluster.handle(replica, request)),
            ServeThenLose(0) => Answer::Lost,
            ServeThenHang(0) => return,
            ServeThenLose(left) | ServeThenHang(left) => {
                *left -= 1;
                Answer::Reply(self.cluster.handle(replica, request))
            }
            Refuse(status) => Answer::Refused {
                status: *status,
                seen: Stamp::ZERO,
            },
            NotSent => Answer::NotSent,
        };
        self.read.handle(self.now, replica, answer.clone());
        // A repeated answer changes nothing. A repeated view may, because any later view is good.
        if !matches!(answer, Answer::Reply(RegisterReply::View(_))) {
            self.read.handle(self.now, replica, answer);
        }
    }

    #[track_caller]
    pub(crate) fn check(self, sent: &[(usize, &'static str)], expected: ReadEnding) -> Self {
        let run = self.run();
        assert_eq!(run.ending, Some(expected));
        assert_eq!(run.sent, sent);
        run
    }

    /// Like [`check`](Self::check), for a read that finds a value.
    #[track_caller]
    pub(crate) fn check_found(
        self,
        sent: &[(usize, &'static str)],
        found: Stamp,
        ballot: Ballot,
    ) -> Self {
        let run = self.run();
        assert_eq!(run.sent, sent);
        let Some(ReadEnding::Found { record, ballot: at }) = &run.ending else {
            panic!("{:?}", run.ending);
        };
        assert_eq!((record.head.stamp, *at), (found, ballot));
        assert_eq!(record.content, Some(run.cluster.record(found).content));
        run
    }
}

fn kind(request: &RegisterRequest) -> &'static str {
    match request {
        RegisterRequest::Read { want: Want::HEAD } => "head",
        RegisterRequest::Read { want: Want::VALUE } => "value",
        RegisterRequest::Read { want: Want::ALL } => "all",
        RegisterRequest::Write { .. } => "write",
        RegisterRequest::Install { .. } => "install",
        other => panic!("no request of a read: {other:?}"),
    }
}

pub(crate) fn write(n: u64) -> RegisterRequest {
    RegisterRequest::Write {
        record: record(stamp(n)),
    }
}

pub(crate) fn serial_record(n: u64) -> Record {
    let lineage = vec![Ancestor {
        op_id: stamp(1),
        stamp: stamp(1),
    }];
    Record {
        lineage,
        ..record(stamp(n))
    }
}

pub(crate) fn prepare(ballot: u64) -> RegisterRequest {
    RegisterRequest::Prepare {
        ballot: stamp(ballot),
        want: Want::HEAD,
    }
}

pub(crate) fn accept(ballot: u64, n: u64) -> RegisterRequest {
    RegisterRequest::Accept {
        ballot: stamp(ballot),
        record: serial_record(n),
        next: Ballot::ZERO,
    }
}

pub(crate) fn commit(ballot: u64, n: u64) -> RegisterRequest {
    RegisterRequest::Commit {
        ballot: stamp(ballot),
        stamp: stamp(n),
        record: Some(serial_record(n)),
    }
}

/// The replicas of a cluster of three.
pub(crate) const ALL: &[usize] = &[0, 1, 2];
