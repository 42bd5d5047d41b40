//! `Expiries`: when each group of entries has to be searched for expired values.
//!
//! A group is a block of a table, or a run of slots of a memtable. So finding what has expired
//! reads only groups that have something expired.

use dunlin_protocol::Millis;

use super::varint::{put_varint, take_varint};

/// A time in whole seconds. A group is due when its second is over.
pub(crate) type Second = u32;

/// The second of a group in which nothing expires.
pub(crate) const NEVER: Second = Second::MAX;

/// The second that a time lies in. Times beyond the year 2105 count as the last one.
pub(crate) fn second_of(time: Millis) -> Second {
    (time.0 / 1000).min(u64::from(NEVER - 1)) as Second
}

/// The second in which the first value of each group expires. It takes no memory for the groups
/// after the last one that has such a value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Expiries {
    seconds: Vec<Second>,
    /// No group has an earlier second.
    earliest: Second,
}

impl Default for Expiries {
    fn default() -> Self {
        Self {
            seconds: Vec::new(),
            earliest: NEVER,
        }
    }
}

impl Expiries {
    /// Groups of which nothing is known. All of them are due.
    pub(crate) fn unknown(groups: usize) -> Self {
        Self {
            seconds: vec![0; groups],
            earliest: 0,
        }
    }

    /// Notes that a value of a group expires in this second.
    #[inline]
    pub(crate) fn note(&mut self, group: usize, second: Second) {
        if self.seconds.len() <= group {
            self.seconds.resize(group + 1, NEVER);
        }
        self.seconds[group] = self.seconds[group].min(second);
        self.earliest = self.earliest.min(second);
    }

    /// Sets the second of a group that was searched.
    pub(crate) fn set(&mut self, group: usize, second: Second) {
        self.seconds[group] = NEVER;
        self.note(group, second);
    }

    pub(crate) fn get(&self, group: usize) -> Second {
        self.seconds.get(group).copied().unwrap_or(NEVER)
    }

    pub(crate) fn earliest(&self) -> Second {
        self.earliest
    }

    /// Returns the next group, from number `from` on, whose second is before `now`.
    pub(crate) fn next_due(&mut self, from: usize, now: Second) -> Option<usize> {
        if self.earliest >= now {
            return None;
        }
        let due = (from..self.seconds.len()).find(|group| self.seconds[*group] < now);
        if due.is_none() {
            self.earliest = self.seconds.iter().copied().min().unwrap_or(NEVER);
            if self.earliest == NEVER {
                self.seconds = Vec::new();
            }
        }
        due
    }

    pub(crate) fn len_bytes(&self) -> usize {
        self.seconds.len() * size_of::<Second>()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let (mut out, mut next) = (Vec::new(), 0);
        let all = self.seconds.iter().enumerate();
        for (group, second) in all.filter(|(_, second)| **second != NEVER) {
            put_varint(&mut out, (group - next) as u64);
            out.extend_from_slice(&second.to_le_bytes());
            next = group + 1;
        }
        out
    }

    /// Returns `None` if the bytes make no sense for this many groups.
    pub(crate) fn decode(mut bytes: &[u8], groups: usize) -> Option<Self> {
        let mut expiries = Self::default();
        while !bytes.is_empty() {
            let skipped = usize::try_from(take_varint(&mut bytes)?).ok()?;
            let group = expiries.seconds.len().checked_add(skipped)?;
            let (second, rest) = bytes.split_first_chunk().filter(|_| group < groups)?;
            expiries.note(group, Second::from_le_bytes(*second));
            bytes = rest;
        }
        Some(expiries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_what_it_says() {
        let mut expiries = Expiries::default();
        for (group, second) in [(1, 9), (1, 7), (1, 8), (2, 0x0102), (5, 3)] {
            expiries.note(group, second);
        }
        let bytes = [1, 7, 0, 0, 0, 0, 2, 1, 0, 0, 2, 3, 0, 0, 0];
        assert_eq!(expiries.encode(), bytes);
        assert_eq!(Expiries::decode(&bytes, 6), Some(expiries));
        assert_eq!(Expiries::decode(&bytes, 5), None);
        assert_eq!(Expiries::decode(&bytes[..14], 6), None);
    }
}
