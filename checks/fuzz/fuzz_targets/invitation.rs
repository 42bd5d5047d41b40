#![no_main]

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dunlin_node::admin::JoinToken;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let word = format!("dunlin-join-{}", URL_SAFE_NO_PAD.encode(bytes));
    if let Some(token) = JoinToken::parse(&word) {
        let _ = (token.secret(), token.credentials());
        assert_eq!(JoinToken::parse(&token.text()), Some(token));
    }
});
