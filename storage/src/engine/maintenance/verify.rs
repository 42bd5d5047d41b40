//! Checking all files while the engine is in use.

use crate::check::verifier::{Verification, check_all};
use crate::engine::Engine;
use crate::error::OpenError;

impl Engine {
    /// Checks all files, as [`verify`](crate::verify) does. Partitions that damage affects are
    /// suspect afterwards.
    ///
    /// # Errors
    /// As for [`verify`](crate::verify).
    #[deprecated(note = "use `scrub`, or the function `verify`")]
    pub fn verify(&self) -> Result<Verification, OpenError> {
        let (found, suspects) = check_all(&*self.disk, &mut |_| {})?;
        self.note_suspects(&suspects);
        Ok(found)
    }
}
