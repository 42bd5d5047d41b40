#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| dunlin_s3::fuzzing::signature(bytes));
