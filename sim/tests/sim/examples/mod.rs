//! Small services as an application team writes them, each right and wrong, with one test for both.
//!
//! The simulator has to pass the right ones and to catch the wrong ones. The guide for application
//! teams shows them, and says how many seeds it took.

mod lock;
mod members;
mod shop;
mod transfer;
