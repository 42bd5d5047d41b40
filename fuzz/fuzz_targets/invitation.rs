//! The decoder of invitations belongs to the program and not to a library, so its file is included.

#![no_main]

#[allow(dead_code)]
#[path = "../../node/src/cli/members/join_token.rs"]
mod join_token;

/// What that file needs of the program.
mod cli {
    pub(crate) mod failure {
        pub(crate) struct Failure;

        impl Failure {
            pub(crate) fn new(_: dunlin_protocol::Status, _: String) -> Self {
                Self
            }

            pub(crate) fn local(_: String) -> Self {
                Self
            }
        }
    }
}

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use join_token::JoinToken;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let word = format!("dunlin-join-{}", URL_SAFE_NO_PAD.encode(bytes));
    if let Ok(token) = JoinToken::find(&word) {
        let _ = (token.secret(), token.credentials());
        assert_eq!(JoinToken::find(&token.text()).ok(), Some(token));
    }
});
