//! Programs that were written against earlier releases, and must compile and pass with every later
//! one.
//!
//! Each module is named after its release, and is frozen. If it fails, fix the library and not the
//! module. A new release gets a module of its own for what it adds.

#![cfg(test)]
#![allow(deprecated, reason = "deprecated names have to work, too")]
#![allow(
    clippy::unneeded_wildcard_pattern,
    reason = "it shows that a field exists"
)]

#[macro_use]
mod shapes;

mod release_70e4cc7;

mod release_2bbb64f {
    mod client;
    mod client_types;
    mod sim;
    mod sim_types;
}

#[allow(dead_code, unused_imports, reason = "it is enough that these compile")]
mod release_01ec013d {
    mod client;
    mod client_types;
    mod sim;
    mod sim_types;
}

#[allow(dead_code, unused_imports, reason = "it is enough that these compile")]
mod release_b4f6752c {
    mod client;
    mod client_types;
    mod sim;
}

#[allow(dead_code, reason = "it is enough that this compiles")]
mod release_0_1_2;
