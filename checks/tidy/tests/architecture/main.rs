//! The rules of the architecture, as tests: which crate may use which, in which direction the
//! folders of a crate import, what the pure crates must not contain, and how files are kept. A rule
//! that no test checks is soon broken.

mod chaos;
mod crates;
mod floors;
mod purity;
mod text;
mod waits;
mod workspace;
mod writes;
