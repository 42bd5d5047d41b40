//! Damaged and missing files.

mod absences;
mod healing;
mod last_write;
mod latent;
mod losses;
mod outside;
mod rot;
mod transient;
mod verify;
