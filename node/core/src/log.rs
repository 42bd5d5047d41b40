//! The macros of `tracing`, with targets that begin with `dunlin_node`, as `DUNLIN_LOG` names them.

/// Turns `dunlin_node_core::a::b` into `dunlin_node::a::b`, which has `N` bytes.
pub(crate) const fn target<const N: usize>(module: &str) -> [u8; N] {
    let (head, tail) = module.as_bytes().split_at("dunlin_node".len());
    let mut target = [0; N];
    let (front, back) = target.split_at_mut(head.len());
    front.copy_from_slice(head);
    back.copy_from_slice(tail.split_at("_core".len()).1);
    target
}

macro_rules! log {
    ($level:ident, $($event:tt)+) => {{
        const BYTES: [u8; module_path!().len() - "_core".len()] = $crate::log::target(module_path!());
        const TARGET: &str = match str::from_utf8(&BYTES) {
            Ok(target) => target,
            Err(_) => unreachable!(),
        };
        ::tracing::event!(target: TARGET, ::tracing::Level::$level, $($event)+)
    }};
}

macro_rules! error { ($($event:tt)+) => { log!(ERROR, $($event)+) }; }
macro_rules! warn { ($($event:tt)+) => { log!(WARN, $($event)+) }; }
macro_rules! info { ($($event:tt)+) => { log!(INFO, $($event)+) }; }
macro_rules! debug { ($($event:tt)+) => { log!(DEBUG, $($event)+) }; }
macro_rules! trace { ($($event:tt)+) => { log!(TRACE, $($event)+) }; }

#[cfg(test)]
mod tests {
    #[test]
    fn targets_have_the_name_of_the_public_crate() {
        assert_eq!(&super::target(module_path!()), b"dunlin_node::log::tests");
    }
}
