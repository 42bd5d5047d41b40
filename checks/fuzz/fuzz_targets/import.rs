#![no_main]

#[path = "../../../interfaces/exchange/tests/exchange/fuzzing.rs"]
mod fuzzing;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| fuzzing::read(bytes));
