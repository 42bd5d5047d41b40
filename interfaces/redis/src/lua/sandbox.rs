//! `Sandbox`: one Lua interpreter, with limits on memory, instructions and time.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::Right;
use mlua::chunk::ChunkMode;
use mlua::{Function, HookTriggers, Lua, LuaOptions, LuaString, StdLib, Table, Value, VmState};
use tokio::time::Instant;

use super::library::{Random, functions};
use super::patterns::{Search, is_quick};
use super::values::{Returned, to_lua, to_word};
use crate::command::{
    COMMANDS, Command, Context, Fold, Form, Keyword, Local, Request, State, is_over_limit,
};
use crate::resp::{Dialect, Reply};
use crate::script::{Call, READ_ONLY, time};

pub(super) const MAX_MEMORY: usize = 64 << 20;
const MAX_INSTRUCTIONS: u32 = 10_000_000;
/// An instruction on a long string can take milliseconds, so their number is not enough.
const MAX_TIME: Duration = Duration::from_secs(2);
const CHECK_EVERY: u32 = 200;
/// Maximum size of a script's reply, and of the arguments of one of its commands.
const MAX_MESSAGE_BYTES: usize = 17 << 20;
/// An interpreter with more memory or scripts than this is replaced.
const KEPT_BYTES: usize = 2 << 20;
const KEPT_SCRIPTS: usize = 256;

pub(super) struct Sandbox {
    lua: Lua,
    environment: Table,
    /// Calls a script, and turns its errors into values.
    enter: Function,
    compiled: BTreeMap<Vec<u8>, Function>,
    source_bytes: usize,
    current: Current,
    random: Random,
}

#[derive(Clone, Default)]
struct Current(Rc<RefCell<Option<Run>>>);

struct Run {
    call: Arc<Call>,
    states: Vec<State>,
    cx: Context,
    /// What `redis.setresp` has chosen.
    dialect: Dialect,
    is_read_only: bool,
    instructions: u32,
    /// The limit on memory.
    heap: usize,
    deadline: Instant,
    /// Why the script must end without any effect. `pcall` cannot catch this.
    abort: Option<Reply>,
}

pub(super) fn exceeded(limit: &str) -> Reply {
    Reply::err(format_args!(
        "the script exceeded its limit on {limit}. Nothing was changed"
    ))
}

impl Sandbox {
    pub(super) fn new() -> mlua::Result<Self> {
        let lua = Lua::new_with(
            StdLib::STRING | StdLib::TABLE | StdLib::MATH,
            LuaOptions::new(),
        )?;
        let current = Current::default();
        let [
            for_commands,
            for_checks,
            for_hook,
            for_patterns,
            for_dialects,
            for_clock,
            for_heap,
        ] = [(); 7].map(|()| current.clone());
        let random = Random::default();
        let for_json = current.clone();
        let deadline = move || for_json.with(|run| run.deadline);
        let host = functions(&lua, &random, MAX_MESSAGE_BYTES, deadline)?;
        // The words come in a table, because mlua can refer to only some thousand values at once.
        let command = move |lua: &Lua, (words, count): (Table, usize)| {
            let words = words_in(&words, count);
            let (reply, dialect) = for_commands
                .with(|run| (run.command(words).unwrap_or_else(|it| it), run.dialect))?;
            to_lua(lua, reply, dialect)
        };
        host.set("command", lua.create_function(command)?)?;
        let check = move |_: &Lua, limit: Option<LuaString>| {
            let abort = limit.map(|it| exceeded(&it.to_string_lossy()));
            for_checks.with(|run| run.abort = abort)
        };
        host.set("check", lua.create_function(check)?)?;
        // A stack that cannot double raises ordinary errors, and a larger heap may avoid them.
        let is_tight = move |lua: &Lua, ()| {
            for_heap.with(|run| run.heap < MAX_MEMORY && lua.used_memory() > run.heap / 16 * 7)
        };
        host.set("is_tight", lua.create_function(is_tight)?)?;
        let bound =
            move |_: &Lua, (text, pattern, start, kind): (LuaString, LuaString, usize, i64)| {
                let search = match kind {
                    -2 => Search::First,
                    -1 => Search::Each,
                    len => Search::Replace(len as usize),
                };
                for_patterns.with(|run| {
                    if !is_quick(
                        &text.as_bytes(),
                        &pattern.as_bytes(),
                        start,
                        search,
                        run.deadline,
                    ) {
                        run.abort(exceeded("the complexity of a pattern"));
                    }
                })
            };
        host.set("bound", lua.create_function(bound)?)?;
        let choose = move |_: &Lua, is_three: bool| {
            for_dialects.with(|run| {
                run.dialect = if is_three {
                    Dialect::Resp3
                } else {
                    Dialect::Resp2
                }
            })
        };
        host.set("choose", lua.create_function(choose)?)?;
        let clock = move |_: &Lua, ()| {
            for_clock.with(|run| (Instant::now() + MAX_TIME - run.deadline).as_secs_f64())
        };
        host.set("clock", lua.create_function(clock)?)?;
        let prelude = lua.load(&include_bytes!("sandbox.lua")[..]);
        let (environment, enter) = prelude.set_name("=sandbox").call(host)?;
        // Coroutines inherit only a global hook.
        lua.set_global_hook(
            HookTriggers::new().every_nth_instruction(CHECK_EVERY),
            move |_, _| {
                for_hook
                    .with(|run| run.instructions += CHECK_EVERY)
                    .map(|()| VmState::Continue)
            },
        )?;
        Ok(Self {
            lua,
            environment,
            enter,
            compiled: BTreeMap::new(),
            source_bytes: 0,
            current,
            random,
        })
    }

    pub(super) fn is_reusable(&self) -> bool {
        self.lua.used_memory() + self.source_bytes <= KEPT_BYTES
            && self.compiled.len() < KEPT_SCRIPTS
    }

    pub(super) fn compile(&mut self, source: &[u8]) -> Result<Function, Reply> {
        if let Some(function) = self.compiled.get(source) {
            return Ok(function.clone());
        }
        self.lua.set_memory_limit(MAX_MEMORY).map_err(Reply::err)?;
        let chunk = self
            .lua
            .load(split_shebang(source)?.1)
            .set_name("@user_script")
            .set_mode(ChunkMode::Text);
        // Lua 5.1's parser does not protect the chunk's name from the collector (CVE-2025-49844).
        self.lua.gc_stop();
        let function = chunk
            .set_environment(self.environment.clone())
            .into_function();
        self.lua.gc_restart();
        let function = function.map_err(|error| {
            Reply::err(format_args!(
                "Error compiling script: {:.500}",
                error.to_string()
            ))
        })?;
        self.source_bytes += source.len();
        self.compiled.insert(source.to_vec(), function.clone());
        Ok(function)
    }

    /// As in Redis, a script that raises an error keeps its earlier writes. `Err` keeps none.
    pub(super) fn run(
        &mut self,
        call: Arc<Call>,
        states: Vec<State>,
        cx: Context,
        heap: usize,
    ) -> Result<(Vec<State>, Reply), Reply> {
        let script = self.compile(&call.source)?;
        if self.lua.used_memory() > KEPT_BYTES {
            self.lua.gc_collect().map_err(Reply::err)?;
        }
        self.lua.set_memory_limit(heap).map_err(Reply::err)?;
        let list = |words: &[Bytes]| {
            let words = words.iter().cloned().map(Reply::Bulk).collect();
            to_lua(&self.lua, Reply::Array(words), Dialect::Resp2).map_err(|_| exceeded("memory"))
        };
        let arguments = (script, list(&call.keys)?, list(&call.arguments)?);
        let deadline = Instant::now() + MAX_TIME;
        self.random.forget_seed();
        // An abort may have interrupted `loadstring`.
        self.lua.gc_restart();
        self.current.0.replace(Some(Run {
            dialect: Dialect::Resp2,
            is_read_only: split_shebang(&call.source)?.0,
            call,
            states,
            cx,
            instructions: 0,
            heap,
            deadline,
            abort: None,
        }));
        let returned = self.enter.call::<Value>(arguments);
        let run = self.current.0.take().expect("it was just set");
        if let Some(abort) = run.abort {
            return Err(abort);
        }
        let (dialect, budget) = (run.dialect, MAX_MESSAGE_BYTES);
        let reply = Returned {
            dialect,
            budget,
            deadline,
        }
        .reply(&returned.map_err(|_| exceeded("memory"))?, 0);
        Ok((
            run.states,
            reply.ok_or_else(|| exceeded("the size and depth of a reply"))?,
        ))
    }
}

/// Returns whether a first line such as `#!lua flags=no-writes` forbids writes, and the rest.
fn split_shebang(source: &[u8]) -> Result<(bool, &[u8]), Reply> {
    if !source.starts_with(b"#!") {
        return Ok((false, source));
    }
    let (line, rest) = source.split_at(source.iter().take_while(|it| **it != b'\n').count());
    let line = String::from_utf8_lossy(line)
        .replace("flags=", " ")
        .replace(',', " ");
    let known = "#!lua no-writes allow-oom allow-stale no-cluster allow-cross-slot-keys";
    let mut words = line.split_whitespace();
    match words.find(|word| known.split(' ').all(|it| it != *word)) {
        Some(word) => Err(Reply::err(format_args!(
            "Unexpected word in script shebang: {word:.40}"
        ))),
        None => Ok((line.contains("no-writes"), rest)),
    }
}

/// Returns `None` if the words are too large.
fn words_in(table: &Table, count: usize) -> Option<Result<Vec<Bytes>, Reply>> {
    let (mut words, mut budget) = (Vec::new(), MAX_MESSAGE_BYTES);
    if count == 0 {
        let why = "ERR Please specify at least one argument for this call";
        return Some(Err(Reply::error(why)));
    }
    for index in 1..=count {
        let Some(word) = to_word(&table.raw_get(index).ok()?) else {
            return Some(Err(Reply::error(
                "ERR Command arguments must be strings or integers",
            )));
        };
        budget = budget.checked_sub(word.len())?;
        words.push(word);
    }
    Some(Ok(words))
}

impl Current {
    /// Acts on the running script, and then fails if it must end.
    fn with<T>(&self, act: impl FnOnce(&mut Run) -> T) -> mlua::Result<T> {
        let (mut run, aborted) = (self.0.borrow_mut(), || mlua::Error::runtime("aborted"));
        let run = run
            .as_mut()
            .filter(|it| it.abort.is_none())
            .ok_or_else(aborted)?;
        let result = act(run);
        if run.instructions > MAX_INSTRUCTIONS {
            run.abort = Some(exceeded("instructions"));
        } else if Instant::now() > run.deadline {
            run.abort = Some(exceeded("time"));
        }
        run.abort.is_none().then_some(result).ok_or_else(aborted)
    }
}

impl Run {
    /// Ends the script, because Redis would have done something that Dunlin cannot.
    fn abort(&mut self, error: Reply) -> Reply {
        self.abort.insert(error).clone()
    }

    fn command(&mut self, words: Option<Result<Vec<Bytes>, Reply>>) -> Result<Reply, Reply> {
        let words = words.ok_or_else(|| self.abort(exceeded("the size of a command")))??;
        if words.iter().any(|it| it.len() > self.cx.max_value_len) {
            return Err(self.abort(exceeded("the size of a string (redis.max_value_bytes)")));
        }
        // Nobody can have subscribed. Libraries announce in this way that a lock is free.
        if let ("publish" | "spublish", 3) = (Keyword::of(&words[0]).as_str(), words.len()) {
            return Ok(Reply::Integer(0));
        }
        let command = &COMMANDS[Command::index_of(&words).map_err(|error| self.abort(error))?];
        let fold = match (command.form, &words[1..]) {
            (Form::Keyed(fold, _), _) => Some(fold),
            (Form::Collection(..), _) => None,
            (Form::Local(Local::Time), _) => return Ok(time(self.cx.now)),
            (Form::Local(Local::Ping), []) => return Ok(Reply::status("PONG")),
            (Form::Local(Local::Ping | Local::Echo), [text]) => {
                return Ok(Reply::Bulk(text.clone()));
            }
            _ => {
                return Err(self.abort(Reply::err(format_args!(
                    "command '{}' is not allowed from script",
                    command.name
                ))));
            }
        };
        if command.right == Some(Right::Write)
            && let Some(refusal) =
                (self.call.write_refusal.clone()).or(self.is_read_only.then_some(READ_ONLY))
        {
            return Err(refusal);
        }
        let reply = match fold {
            Some(fold) => self.each_key(command, fold, &words),
            None => self.collection(command, &words),
        };
        let reply = reply.unwrap_or_else(|error| error);
        if is_over_limit(&reply) {
            return Err(self.abort(reply));
        }
        let entries = self.states.iter().filter_map(|it| it.entry.as_ref());
        let held: usize = entries.map(|it| it.value.len()).sum();
        if reply.weight(usize::MAX) > MAX_MEMORY || held > MAX_MEMORY.max(self.cx.max_value_len) {
            return Err(self.abort(exceeded("memory")));
        }
        Ok(reply)
    }

    /// Returns the index of a key's state.
    fn place(&mut self, key: &Bytes) -> Result<usize, Reply> {
        let place = self.call.distinct_keys.binary_search(key);
        place.map_err(|_| {
            self.abort(Reply::error(
                "CROSSSLOT a script can access only the keys in KEYS. Nothing was changed",
            ))
        })
    }

    fn each_key(&mut self, command: &Command, fold: Fold, words: &[Bytes]) -> Result<Reply, Reply> {
        let mut replies = Vec::new();
        for part in fold.parts(words).map_err(|error| self.abort(error))? {
            let at = self.place(&part[0])?;
            let op = command.parse(part, self.cx.now)?;
            replies.push(op.apply(&mut self.states[at], &self.cx));
        }
        Ok(fold.join(replies))
    }

    fn collection(&mut self, command: &Command, words: &[Bytes]) -> Result<Reply, Reply> {
        let request = Request::new(command, words)?;
        request
            .keys
            .iter()
            .try_for_each(|it| self.place(it).map(drop))?;
        self.cx.seed = self.cx.seed.wrapping_add(1);
        request.apply_among(&self.call.distinct_keys, &mut self.states, &self.cx)
    }
}
