//! Macros that stop compiling when a public type changes its shape. A type of `_` stands for one
//! that the crate does not export.

/// Takes a struct apart and builds it with a literal, so it may neither gain nor lose a field.
macro_rules! literal {
    ($name:ident { $($field:ident: $type:ty),* }) => {
        const _: fn($name) -> $name = |$name { $($field),* }| {
            $(let $field: $type = $field;)*
            $name { $($field),* }
        };
    };
    ($name:ident($type:ty)) => {
        const _: fn($name) -> $name = |$name(field)| {
            let field: $type = field;
            $name(field)
        };
    };
}

/// Reads the fields of a struct that may gain more.
macro_rules! fields {
    ($name:ty { $($field:ident: $type:ty),* }) => {
        const _: fn(&$name) = |value| {
            $(let _: &$type = &value.$field;)*
        };
    };
}

/// Matches an enum, and builds each variant again. Unless `..` follows, the match has no wildcard,
/// so the enum may not gain a variant.
macro_rules! variants {
    ($name:ident {
        $($variant:ident $(($($at:ident: $of:ty),*))? $({ $($field:ident: $type:ty),* })?),*
    } $(.. $rest:pat)?) => {
        const _: fn($name) -> Option<$name> = |value| match value {
            $($name::$variant $(($($at),*))? $({ $($field),* })? => {
                $($(let $at: $of = $at;)*)?
                $($(let $field: $type = $field;)*)?
                Some($name::$variant $(($($at),*))? $({ $($field),* })?)
            })*
            $($rest => None,)?
        };
    };
}
