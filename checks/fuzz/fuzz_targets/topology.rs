#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| dunlin_node::fuzzing::topology(bytes));
