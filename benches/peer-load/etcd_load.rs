//! `peer-load` under its earlier name, which builds without Cassandra's driver.

#[path = "main.rs"]
mod program;

fn main() -> program::Result<()> {
    program::main()
}
