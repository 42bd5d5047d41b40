//! The functions that `sandbox.lua` gets from Rust to build Valkey's libraries.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Lua, LuaString, Table, Value};
use ring::rand::{SystemRandom, generate};
use tokio::time::Instant;

use super::cache::sha1_hex;
use super::json::{Encoder, Failure, decode};

/// The state of `math.random`, which is POSIX's `lrand48`. Without a seed, it begins anywhere, so
/// that nodes do not repeat each other's numbers.
#[derive(Clone, Default)]
pub(super) struct Random(Rc<Cell<Option<u64>>>);

impl Random {
    pub(super) fn forget_seed(&self) {
        self.0.set(None);
    }

    fn sample(&self) -> f64 {
        let any = || generate(&SystemRandom::new()).map_or(0, |it| u64::from_le_bytes(it.expose()));
        let state = self.0.get().unwrap_or_else(any);
        let state = state.wrapping_mul(0x5_deec_e66d).wrapping_add(11) % (1 << 48);
        self.0.set(Some(state));
        ((state >> 17) % i32::MAX as u64) as f64 / f64::from(i32::MAX)
    }
}

pub(super) fn functions(
    lua: &Lua,
    random: &Random,
    max_len: usize,
    deadline: impl Fn() -> mlua::Result<Instant> + 'static,
) -> mlua::Result<Table> {
    let (all, sampler, seeded) = (lua.create_table()?, random.clone(), random.clone());
    let sha1 = |_: &Lua, text: LuaString| Ok(sha1_hex(&text.as_bytes()));
    all.set("sha1hex", lua.create_function(sha1)?)?;
    all.set(
        "random",
        lua.create_function(move |_, ()| Ok(sampler.sample()))?,
    )?;
    let seed = move |_: &Lua, seed: f64| {
        seeded
            .0
            .set(Some(u64::from(seed as i64 as u32) << 16 | 0x330e));
        Ok(())
    };
    all.set("seed", lua.create_function(seed)?)?;
    let bits = |_: &Lua, (name, a, b): (LuaString, f64, f64)| Ok(bits(&name.as_bytes(), a, b));
    all.set("bits", lua.create_function(bits)?)?;
    let pack = |lua: &Lua, (kind, width, number): (LuaString, usize, f64)| {
        lua.create_string(&pack(&kind.as_bytes(), number)[..width.min(8)])
    };
    all.set("pack", lua.create_function(pack)?)?;
    let unpack = |_: &Lua, (kind, bytes): (LuaString, LuaString)| {
        Ok(unpack(&kind.as_bytes(), &bytes.as_bytes()))
    };
    all.set("unpack", lua.create_function(unpack)?)?;
    let encode = move |lua: &Lua, value: Value| {
        let mut encoder = Encoder {
            lua,
            text: Vec::new(),
            max_len,
            deadline: deadline()?,
        };
        let added = encoder.add(&value, 0);
        outcome(added.and_then(|()| Ok(Value::String(lua.create_string(encoder.text)?))))
    };
    all.set("encode", lua.create_function(encode)?)?;
    let decode = |lua: &Lua, text: LuaString| outcome(decode(lua, &text.as_bytes()));
    all.set("decode", lua.create_function(decode)?)?;
    all.set("null", Value::NULL)?;
    Ok(all)
}

/// Returns a value, or the message that Lua raises. An error from Rust would abort the script.
fn outcome(result: Result<Value, Failure>) -> mlua::Result<(Value, Option<String>)> {
    match result {
        Ok(value) => Ok((value, None)),
        Err(Failure::Invalid(why)) => Ok((Value::Nil, Some(why))),
        Err(Failure::Lua(error)) => Err(error),
    }
}

/// Encodes a numeric field of `struct` in little-endian order.
fn pack(kind: &[u8], number: f64) -> [u8; 8] {
    match kind {
        b"d" => number.to_le_bytes(),
        b"f" => u64::from((number as f32).to_bits()).to_le_bytes(),
        _ => (number as i128 as u64).to_le_bytes(),
    }
}

fn unpack(kind: &[u8], bytes: &[u8]) -> f64 {
    let is_negative = kind.iter().all(u8::is_ascii_lowercase) && bytes.last() >= Some(&0x80);
    let bits = bytes.iter().rfold(-i128::from(is_negative), |high, it| {
        high << 8 | i128::from(*it)
    });
    match kind {
        b"d" => f64::from_bits(bits as u64),
        b"f" => f32::from_bits(bits as u32).into(),
        _ => bits as f64,
    }
}

/// An operation of Lua BitOp.
fn bits(name: &[u8], a: f64, b: f64) -> i32 {
    // The sum rounds to an integer, and leaves it in the low bits.
    let [a, b] = [a, b].map(|it| (it + 1.5 * 2_f64.powi(52)).to_bits() as u32);
    (match name {
        b"bnot" => !a,
        b"band" => a & b,
        b"bor" => a | b,
        b"bxor" => a ^ b,
        b"lshift" => a.wrapping_shl(b),
        b"rshift" => a.wrapping_shr(b),
        b"arshift" => (a as i32).wrapping_shr(b) as u32,
        b"rol" => a.rotate_left(b),
        b"ror" => a.rotate_right(b),
        b"bswap" => a.swap_bytes(),
        _ => a,
    }) as i32
}
