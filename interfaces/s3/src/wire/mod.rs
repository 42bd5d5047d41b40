//! S3 on the wire. This part never talks to the cluster.

pub(crate) mod dates;
pub(crate) mod head;
pub(crate) mod operation;
pub(crate) mod payload;
pub(crate) mod signature;
pub(crate) mod signature_v2;
#[cfg(test)]
mod tests;
pub(crate) mod xml;
