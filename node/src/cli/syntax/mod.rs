//! Argument parsing, and what is generated from its definition: help, completions and man pages.

pub(crate) mod args;
pub(crate) mod command;
#[cfg(test)]
mod compatibility;
pub(crate) mod completions;
pub(crate) mod forms;
pub(crate) mod groups;
pub(crate) mod ignored;
pub(crate) mod manual;
#[cfg(test)]
mod reference;
pub(crate) mod servers;
pub(crate) mod set_alias;
pub(crate) mod suggestions;
#[cfg(test)]
mod tests;
