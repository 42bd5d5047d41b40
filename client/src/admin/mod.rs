//! What operators ask of a cluster: keyspaces, upgrades, repair, and a look into its nodes.

pub(crate) mod auto_remove;
pub(crate) mod comparison;
mod failover;
mod hold;
pub(crate) mod hot;
pub(crate) mod inspection;
pub(crate) mod keyspaces;
pub(crate) mod moves;
pub(crate) mod repair;
pub(crate) mod settings;
pub(crate) mod upgrade;
