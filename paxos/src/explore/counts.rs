//! `Counts`: how often schedules made the interesting cases.

/// How often schedules made the interesting cases. The tests check that they did.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) answered: u64,
    pub(super) conditions_failed: u64,
    pub(super) unknown: u64,
    pub(super) void: u64,
    pub(super) retried: u64,
    pub(super) not_applied: u64,
    pub(super) queried_applied: u64,
    pub(super) lineage_forgot: u64,
    pub(super) plain: u64,
    pub(super) fell_back: u64,
    pub(super) fell_back_untried: u64,
    pub(super) redrawn: u64,
    pub(super) expired: u64,
    pub(super) stubs: u64,
    /// Writes that all replicas confirmed.
    pub(super) at_all: u64,
    /// Answers that were held back for a turn.
    pub(super) held: u64,
    /// Steps after which a blind write waited for a turn.
    pub(super) delayed: u64,
    /// Quorum reads that found a plain value expired.
    pub(super) expired_plainly: u64,
    /// Writes that were applied after a future stamp.
    pub(super) successors: u64,
}

impl Counts {
    pub(super) fn add(&mut self, other: Self) {
        self.answered += other.answered;
        self.conditions_failed += other.conditions_failed;
        self.unknown += other.unknown;
        self.void += other.void;
        self.retried += other.retried;
        self.not_applied += other.not_applied;
        self.queried_applied += other.queried_applied;
        self.lineage_forgot += other.lineage_forgot;
        self.plain += other.plain;
        self.fell_back += other.fell_back;
        self.fell_back_untried += other.fell_back_untried;
        self.redrawn += other.redrawn;
        self.expired += other.expired;
        self.stubs += other.stubs;
        self.at_all += other.at_all;
        self.held += other.held;
        self.delayed += other.delayed;
        self.expired_plainly += other.expired_plainly;
        self.successors += other.successors;
    }
}
