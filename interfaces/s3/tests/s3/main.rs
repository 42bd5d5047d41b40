//! Tests of the S3 interface. The tests with real clients are in `../clients/`.

mod buckets;
mod lists;
mod objects;
mod server;
mod uploads;
