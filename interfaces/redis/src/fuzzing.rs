//! The fuzz target for requests.

use bytes::{Bytes, BytesMut};

use crate::command::{COMMANDS, Command, Context, Form, Kind, Request, State};
use crate::resp::{Limits, Parsed, Parser, Reply};
use crate::socket::PIECE;

const LIMITS: Limits = Limits {
    argument_len: 100,
    request_bytes: 1_000,
};
const CONTEXT: Context = Context {
    now: 1_000_000,
    default_ttl: 0,
    max_value_len: 1_000,
    has_strict_integers: false,
    has_collections: true,
    seed: 0,
};

/// Checks that a stream has the same requests however it is cut, and applies them to one key.
pub fn requests(bytes: &[u8]) {
    let whole = parse(bytes, bytes.len().max(1));
    assert_eq!(whole, parse(bytes, 1));
    assert_eq!(whole, parse(bytes, 7));
    let mut state = State::default();
    for words in whole.iter().flatten() {
        // A wrong request is fine, unless it panics.
        let _ = apply(words, &mut state);
    }
}

fn parse(bytes: &[u8], piece_len: usize) -> Vec<Result<Vec<Bytes>, &'static str>> {
    let (mut parser, mut input, mut found) = (Parser::default(), BytesMut::new(), Vec::new());
    let mut pieces = bytes.chunks(piece_len);
    loop {
        let mut words = Vec::new();
        match parser.next(&mut input, LIMITS, &mut words) {
            Ok(Parsed::Request) => found.push(Ok(words)),
            Ok(Parsed::TooLarge) => found.push(Err("too large")),
            Ok(Parsed::Incomplete(bytes)) => {
                assert!(bytes < 2 * LIMITS.request_bytes && input.len() < PIECE);
                match pieces.next() {
                    Some(piece) => input.extend_from_slice(piece),
                    None => return found,
                }
            }
            Err(why) => {
                found.push(Err(why));
                return found;
            }
        }
    }
}

fn apply(words: &[Bytes], state: &mut State) -> Result<(), Reply> {
    let command = &COMMANDS[Command::index_of(words)?];
    if let Form::Collection(..) = command.form {
        let request = Request::new(command, words)?;
        let mut states = vec![state.clone(); request.keys.len()];
        if request.apply(&mut states, &CONTEXT).is_err() || !request.writes {
            assert!(states.iter().all(|it| it == state));
        }
        *state = states.swap_remove(0);
    }
    let Form::Keyed(fold, _) = command.form else {
        return Ok(());
    };
    for part in fold.parts(words)? {
        let (op, before) = (command.parse(part, CONTEXT.now)?, state.clone());
        assert!(op.kind() == Kind::Read || command.right == Some(dunlin_protocol::Right::Write));
        let reply = op.apply(state, &CONTEXT);
        if op.kind() == Kind::Overwrite {
            let mut blind = State::default();
            assert_eq!((op.apply(&mut blind, &CONTEXT), &blind), (reply, &*state));
        } else if op.kind() == Kind::Read || matches!(reply, Reply::Error(_)) {
            assert_eq!(*state, before);
        }
    }
    Ok(())
}
