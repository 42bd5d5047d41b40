//! Backups of a Dunlin cluster, and restores from them.
