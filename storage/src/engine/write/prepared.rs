//! `Prepared`: what another thread has done for an update.

use dunlin_protocol::RecordHead;
use dunlin_protocol::register::Register;

use crate::engine::read::found::Found;
use crate::engine::write::staged::Staged;
use crate::place::Place;

/// What another thread has done for an update that must not wait for the disk.
#[derive(Default, Debug)]
pub struct Prepared {
    /// What it has found of the key.
    pub found: Option<Found>,
    /// The record, if it [is large](crate::Engine::is_large) and was staged.
    pub staged: Option<Staged>,
    /// Says whether an accepted proposal may use the reserve of a full disk.
    pub is_exempt: Option<Exemption>,
}

/// A test of a key, a proposal for it, and its register before.
pub type Exemption = fn(&[u8], RecordHead, &Register<Place>) -> bool;
