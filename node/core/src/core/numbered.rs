//! [`Numbered`]: a map from numbers, for the lookups that every operation makes.

use std::hash::{BuildHasherDefault, Hasher};

/// A hash map that iterates in the order of its numbers, so that simulations repeat.
#[expect(clippy::disallowed_types, reason = "iterators sort the entries")]
pub(crate) struct Numbered<T>(std::collections::HashMap<u64, T, BuildHasherDefault<Fibonacci>>);

/// Multiplicative hashing. Admission bounds the entries, and so the cost of collisions.
#[derive(Default)]
struct Fibonacci(u64);

impl Hasher for Fibonacci {
    fn write(&mut self, _: &[u8]) {
        unreachable!("keys are numbers");
    }

    #[inline]
    fn write_u64(&mut self, number: u64) {
        self.0 = number.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(26);
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}

impl<T> Default for Numbered<T> {
    fn default() -> Self {
        Self(Default::default())
    }
}

impl<T> Numbered<T> {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    #[inline]
    pub(crate) fn get(&self, number: &u64) -> Option<&T> {
        self.0.get(number)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, number: &u64) -> Option<&mut T> {
        self.0.get_mut(number)
    }

    pub(crate) fn get_or_default(&mut self, number: u64) -> &mut T
    where
        T: Default,
    {
        self.0.entry(number).or_default()
    }

    pub(crate) fn insert(&mut self, number: u64, value: T) {
        self.0.insert(number, value);
    }

    pub(crate) fn remove(&mut self, number: &u64) -> Option<T> {
        self.0.remove(number)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&u64, &T)> {
        let mut entries = Vec::from_iter(&self.0);
        entries.sort_unstable_by_key(|(number, _)| **number);
        entries.into_iter()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.iter().map(|(_, value)| value)
    }
}
