//! Reads and writes keys as CSV and JSON Lines.
