//! `Command`: the table of all commands.

use std::ops::Deref;

use bytes::Bytes;
use dunlin_protocol::Right;
use dunlin_protocol::hash::HashEdit;

use super::collections::{Evaluate, Keys, Request, algebra, keys, lists, ranges, sets, sorted};
use super::expiry::{Expire, Unit};
use super::hashes::HashOp;
use super::strings::{self, Answer, Guard, Set};
use super::{Keyword, Op, integer, unsupported, wrong_arity};
use crate::resp::Reply;

#[derive(Debug)]
pub(crate) struct Command {
    pub(crate) name: &'static str,
    /// The number of words with the name. A negative number is a minimum.
    pub(crate) arity: i8,
    /// The right that it needs for the selected keyspace.
    pub(crate) right: Option<Right>,
    pub(crate) form: Form,
}

type Parse = fn(Arguments<'_>) -> Result<Op, Reply>;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Form {
    /// An [`Op`] for each key.
    Keyed(Fold, Parse),
    /// A [`Request`] on lists, sets or sorted sets, or one whose keys depend on each other.
    Collection(Keys, Evaluate),
    Script {
        is_named: bool,
        may_write: bool,
    },
    Local(Local),
    Control(Control),
    Whole(Whole),
}

/// Where a command has its keys, and how their replies make one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fold {
    /// The first argument is the only key.
    Single,
    /// All arguments are keys.
    Sum,
    List,
    /// Keys and values take turns.
    Pairs,
}

/// Commands that the front end answers itself, also in a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Local {
    Client,
    Command,
    Config,
    Echo,
    Info,
    Ping,
    Script,
    Time,
    Unwatch,
}

/// Commands that change how a connection treats later ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Control {
    Auth,
    Discard,
    Exec,
    Hello,
    Level,
    Multi,
    Quit,
    Reset,
    Select,
    Watch,
}

/// Commands that take several steps in the cluster, and so fit into no transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Whole {
    Count,
    Flush,
    FlushAll,
    Keys,
    Scan,
}

/// The words that follow a key.
#[derive(Clone, Copy)]
pub(crate) struct Arguments<'a> {
    pub(super) name: &'static str,
    pub(super) now: i64,
    words: &'a [Bytes],
}

impl Deref for Arguments<'_> {
    type Target = [Bytes];

    fn deref(&self) -> &[Bytes] {
        self.words
    }
}

impl Command {
    /// Returns the index of a request's command in [`COMMANDS`], and checks its arity.
    pub(crate) fn index_of(words: &[Bytes]) -> Result<usize, Reply> {
        let name = Keyword::of(&words[0]);
        let index = COMMANDS.binary_search_by_key(&name.as_str(), |it| it.name);
        let index = index.map_err(|_| unsupported::error(words))?;
        let Self { name, arity, .. } = COMMANDS[index];
        let least = usize::from(arity.unsigned_abs());
        if words.len() == least || arity < 0 && words.len() > least {
            Ok(index)
        } else {
            Err(wrong_arity(name))
        }
    }

    /// Parses a request that is one [`Op`], and returns its first key too.
    pub(crate) fn single<'a>(
        &self,
        words: &'a [Bytes],
        now: i64,
    ) -> Result<(&'a Bytes, Op), Reply> {
        Ok(match self.form {
            Form::Collection(keys, _) => (
                keys.first(words),
                Op::Collection(Request::new(self, words)?.into()),
            ),
            _ => (&words[1], self.parse(&words[1..], now)?),
        })
    }

    /// Parses one of the [`parts`](Fold::parts) of a keyed command.
    pub(crate) fn parse(&self, part: &[Bytes], now: i64) -> Result<Op, Reply> {
        let Form::Keyed(_, parse) = self.form else {
            unreachable!("{} has no parts", self.name)
        };
        parse(Arguments {
            name: self.name,
            now,
            words: &part[1..],
        })
    }
}

impl Fold {
    /// Cuts a request into parts that begin with a key. Only a single part can fail to parse.
    pub(crate) fn parts(self, words: &[Bytes]) -> Result<std::slice::Chunks<'_, Bytes>, Reply> {
        let len = match self {
            Self::Single => words.len(),
            Self::Sum | Self::List => 1,
            _ if words.len().is_multiple_of(2) => {
                return Err(wrong_arity(Keyword::of(&words[0]).as_str()));
            }
            Self::Pairs => 2,
        };
        Ok(words[1..].chunks(len))
    }

    /// Combines the replies to the parts.
    pub(crate) fn join(self, mut replies: Vec<Reply>) -> Reply {
        match (
            self,
            replies.iter().position(|it| matches!(it, Reply::Error(_))),
        ) {
            (Self::List, None) => Reply::Array(replies),
            (Self::Sum, None) => Reply::count(
                replies
                    .iter()
                    .filter(|it| **it == Reply::Integer(1))
                    .count(),
            ),
            (_, error) => replies.swap_remove(error.unwrap_or(0)),
        }
    }
}

const fn keyed(name: &'static str, arity: i8, right: Right, fold: Fold, parse: Parse) -> Command {
    Command {
        name,
        arity,
        right: Some(right),
        form: Form::Keyed(fold, parse),
    }
}

const fn read(name: &'static str, arity: i8, parse: Parse) -> Command {
    keyed(name, arity, Right::Read, Fold::Single, parse)
}

const fn write(name: &'static str, arity: i8, parse: Parse) -> Command {
    keyed(name, arity, Right::Write, Fold::Single, parse)
}

const fn other(name: &'static str, arity: i8, right: Option<Right>, form: Form) -> Command {
    Command {
        name,
        arity,
        right,
        form,
    }
}

const fn view(name: &'static str, arity: i8, keys: Keys, evaluate: Evaluate) -> Command {
    let form = Form::Collection(keys, evaluate);
    other(name, arity, Some(Right::Read), form)
}

const fn edit(name: &'static str, arity: i8, keys: Keys, evaluate: Evaluate) -> Command {
    let form = Form::Collection(keys, evaluate);
    other(name, arity, Some(Right::Write), form)
}

const fn script(name: &'static str, is_named: bool, may_write: bool) -> Command {
    other(
        name,
        -3,
        Some(Right::Read),
        Form::Script {
            is_named,
            may_write,
        },
    )
}

const fn local(name: &'static str, arity: i8, which: Local) -> Command {
    other(name, arity, None, Form::Local(which))
}

const fn control(name: &'static str, arity: i8, which: Control) -> Command {
    other(name, arity, None, Form::Control(which))
}

const fn whole(name: &'static str, arity: i8, right: Right, which: Whole) -> Command {
    other(name, arity, Some(right), Form::Whole(which))
}

fn set_if_absent(arguments: Arguments<'_>) -> Result<Op, Reply> {
    Ok(Op::Set(Set::new(
        &arguments[0],
        Guard::Absent,
        Answer::OneOrZero,
    )))
}

/// Sorted by name.
pub(crate) static COMMANDS: &[Command] = &[
    write("append", 3, |it| Ok(Op::Append(it[0].clone()))),
    control("auth", -2, Control::Auth),
    local("client", -2, Local::Client),
    local("command", -1, Local::Command),
    local("config", -2, Local::Config),
    whole("dbsize", 1, Right::Read, Whole::Count),
    write("decr", 2, |_| Ok(Op::Increment(-1))),
    write("decrby", 3, strings::parse_decrby),
    keyed("del", -2, Right::Write, Fold::Sum, |_| Ok(Op::Delete)),
    write("delifeq", 3, |it| Ok(Op::DeleteIfEqual(it[0].clone()))),
    control("discard", 1, Control::Discard),
    control("dunlin.level", -1, Control::Level),
    local("echo", 2, Local::Echo),
    script("eval", false, true),
    script("eval_ro", false, false),
    script("evalsha", true, true),
    script("evalsha_ro", true, false),
    control("exec", 1, Control::Exec),
    keyed("exists", -2, Right::Read, Fold::Sum, |_| Ok(Op::Exists)),
    write("expire", -3, |it| Expire::parse(it, Unit::Seconds)),
    write("expireat", -3, |it| Expire::parse(it, Unit::UnixSeconds)),
    read("expiretime", 2, |_| Ok(Op::Ttl(Unit::UnixSeconds))),
    // These two check their rights themselves, so that the audit log has refusals.
    other("flushall", -1, None, Form::Whole(Whole::FlushAll)),
    other("flushdb", -1, None, Form::Whole(Whole::Flush)),
    read("get", 2, |_| Ok(Op::Get)),
    write("getdel", 2, |_| Ok(Op::GetDelete)),
    write("getex", -2, strings::parse_getex),
    read("getrange", 4, strings::parse_getrange),
    write("getset", 3, |it| {
        Ok(Op::Set(Set::new(&it[0], Guard::None, Answer::OldValue)))
    }),
    write("hdel", -3, |it| {
        Ok(Op::Hash(HashOp::Edit(HashEdit::Delete(it.to_vec()))))
    }),
    control("hello", -1, Control::Hello),
    read("hexists", 3, |it| {
        Ok(Op::Hash(HashOp::Exists(it[0].clone())))
    }),
    read("hget", 3, |it| Ok(Op::Hash(HashOp::Get(it[0].clone())))),
    read("hgetall", 2, |_| Ok(Op::Hash(HashOp::All))),
    write("hincrby", 4, HashOp::parse_incrby),
    write("hincrbyfloat", 4, HashOp::parse_incrbyfloat),
    read("hkeys", 2, |_| Ok(Op::Hash(HashOp::Fields))),
    read("hlen", 2, |_| Ok(Op::Hash(HashOp::Count))),
    read("hmget", -3, |it| Ok(Op::Hash(HashOp::GetMany(it.to_vec())))),
    write("hmset", -4, |it| HashOp::parse_set(it, false)),
    read("hscan", -3, HashOp::parse_scan),
    write("hset", -4, |it| HashOp::parse_set(it, true)),
    write("hsetnx", 4, |it| {
        let edit = HashEdit::SetIfAbsent([it[0].clone(), it[1].clone()]);
        Ok(Op::Hash(HashOp::Edit(edit)))
    }),
    read("hstrlen", 3, |it| {
        Ok(Op::Hash(HashOp::Length(it[0].clone())))
    }),
    read("hvals", 2, |_| Ok(Op::Hash(HashOp::Values))),
    write("incr", 2, |_| Ok(Op::Increment(1))),
    write("incrby", 3, |it| integer(&it[0]).map(Op::Increment)),
    write("incrbyfloat", 3, |it| Ok(Op::IncrementFloat(it[0].clone()))),
    local("info", -1, Local::Info),
    whole("keys", 2, Right::Read, Whole::Keys),
    view("lindex", 3, Keys::One, lists::get),
    edit("linsert", 5, Keys::One, lists::insert),
    view("llen", 2, Keys::One, lists::len),
    edit("lmove", 5, Keys::Two, lists::transfer),
    edit("lmpop", -4, Keys::Counted, lists::pop_any),
    edit("lpop", -2, Keys::One, lists::pop::<true>),
    view("lpos", -3, Keys::One, lists::position),
    edit("lpush", -3, Keys::One, lists::push::<true>),
    edit("lpushx", -3, Keys::One, lists::extend::<true>),
    view("lrange", 4, Keys::One, lists::range),
    edit("lrem", 4, Keys::One, lists::remove),
    edit("lset", 4, Keys::One, lists::set),
    edit("ltrim", 4, Keys::One, lists::trim),
    keyed("mget", -2, Right::Read, Fold::List, |_| Ok(Op::GetIfString)),
    keyed("mset", -3, Right::Write, Fold::Pairs, Set::parse),
    edit("msetnx", -3, Keys::Pairs, |it, words| {
        Ok(keys::create_all(it, words))
    }),
    control("multi", 1, Control::Multi),
    write("persist", 2, |_| Ok(Op::Persist)),
    write("pexpire", -3, |it| Expire::parse(it, Unit::Millis)),
    write("pexpireat", -3, |it| Expire::parse(it, Unit::UnixMillis)),
    read("pexpiretime", 2, |_| Ok(Op::Ttl(Unit::UnixMillis))),
    local("ping", -1, Local::Ping),
    write("psetex", 4, |it| Set::parse_expiring(it, Unit::Millis)),
    read("pttl", 2, |_| Ok(Op::Ttl(Unit::Millis))),
    control("quit", -1, Control::Quit),
    edit("rename", 3, Keys::Two, keys::rename::<true>),
    edit("renamenx", 3, Keys::Two, keys::rename::<false>),
    control("reset", 1, Control::Reset),
    edit("rpop", -2, Keys::One, lists::pop::<false>),
    edit("rpoplpush", 3, Keys::Two, lists::transfer),
    edit("rpush", -3, Keys::One, lists::push::<false>),
    edit("rpushx", -3, Keys::One, lists::extend::<false>),
    edit("sadd", -3, Keys::One, sets::add),
    whole("scan", -2, Right::Read, Whole::Scan),
    view("scard", 2, Keys::One, sets::len),
    other("script", -2, Some(Right::Read), Form::Local(Local::Script)),
    view("sdiff", -2, Keys::All, algebra::of_sets),
    edit("sdiffstore", -3, Keys::All, algebra::of_sets),
    control("select", 2, Control::Select),
    write("set", -3, Set::parse),
    write("setex", 4, |it| Set::parse_expiring(it, Unit::Seconds)),
    write("setnx", 3, set_if_absent),
    write("setrange", 4, strings::parse_setrange),
    view("sinter", -2, Keys::All, algebra::of_sets),
    view("sintercard", -3, Keys::Counted, algebra::of_sets),
    edit("sinterstore", -3, Keys::All, algebra::of_sets),
    view("sismember", 3, Keys::One, sets::contains),
    view("smembers", 2, Keys::One, sets::members),
    view("smismember", -3, Keys::One, sets::contains_each),
    edit("smove", 4, Keys::Two, sets::transfer),
    edit("spop", -2, Keys::One, sets::pop),
    view("srandmember", -2, Keys::One, sets::random),
    edit("srem", -3, Keys::One, sets::remove),
    view("sscan", -3, Keys::One, sets::scan),
    read("strlen", 2, |_| Ok(Op::Length)),
    read("substr", 4, strings::parse_getrange),
    view("sunion", -2, Keys::All, algebra::of_sets),
    edit("sunionstore", -3, Keys::All, algebra::of_sets),
    local("time", 1, Local::Time),
    keyed("touch", -2, Right::Read, Fold::Sum, |_| Ok(Op::Exists)),
    read("ttl", 2, |_| Ok(Op::Ttl(Unit::Seconds))),
    read("type", 2, |_| Ok(Op::Type)),
    keyed("unlink", -2, Right::Write, Fold::Sum, |_| Ok(Op::Delete)),
    local("unwatch", 1, Local::Unwatch),
    other(
        "watch",
        -2,
        Some(Right::Read),
        Form::Control(Control::Watch),
    ),
    edit("zadd", -4, Keys::One, sorted::add),
    view("zcard", 2, Keys::One, sorted::len),
    view("zcount", 4, Keys::One, ranges::count),
    view("zdiff", -3, Keys::Counted, algebra::of_sorted),
    edit("zdiffstore", -4, Keys::OneAndCounted, algebra::of_sorted),
    edit("zincrby", 4, Keys::One, sorted::add),
    view("zinter", -3, Keys::Counted, algebra::of_sorted),
    view("zintercard", -3, Keys::Counted, algebra::of_sorted),
    edit("zinterstore", -4, Keys::OneAndCounted, algebra::of_sorted),
    view("zlexcount", 4, Keys::One, ranges::count),
    edit("zmpop", -4, Keys::Counted, sorted::pop_any),
    view("zmscore", -3, Keys::One, sorted::scores),
    edit("zpopmax", -2, Keys::One, sorted::pop::<false>),
    edit("zpopmin", -2, Keys::One, sorted::pop::<true>),
    view("zrandmember", -2, Keys::One, sorted::random),
    view("zrange", -4, Keys::One, ranges::list),
    view("zrangebylex", -4, Keys::One, ranges::list),
    view("zrangebyscore", -4, Keys::One, ranges::list),
    edit("zrangestore", -5, Keys::Two, ranges::store),
    view("zrank", -3, Keys::One, sorted::rank::<true>),
    edit("zrem", -3, Keys::One, sorted::remove),
    edit("zremrangebylex", 4, Keys::One, ranges::remove),
    edit("zremrangebyrank", 4, Keys::One, ranges::remove),
    edit("zremrangebyscore", 4, Keys::One, ranges::remove),
    view("zrevrange", -4, Keys::One, ranges::list),
    view("zrevrangebylex", -4, Keys::One, ranges::list),
    view("zrevrangebyscore", -4, Keys::One, ranges::list),
    view("zrevrank", -3, Keys::One, sorted::rank::<false>),
    view("zscan", -3, Keys::One, sorted::scan),
    view("zscore", 3, Keys::One, sorted::score),
    view("zunion", -3, Keys::Counted, algebra::of_sorted),
    edit("zunionstore", -4, Keys::OneAndCounted, algebra::of_sorted),
];
