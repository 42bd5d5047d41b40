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

use super::cache::sha1_hex;
use super::values::{to_lua, to_reply, to_word};
use crate::command::{COMMANDS, Command, Context, Form, Local, State, is_over_limit};
use crate::resp::Reply;
use crate::script::{Call, time};

const MAX_MEMORY: usize = 64 << 20;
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
}

#[derive(Clone, Default)]
struct Current(Rc<RefCell<Option<Run>>>);

struct Run {
    call: Arc<Call>,
    state: State,
    cx: Context,
    instructions: u32,
    deadline: Instant,
    /// Why the script must end without any effect. `pcall` cannot catch this.
    abort: Option<Reply>,
}

fn exceeded(limit: &str) -> Reply {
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
        let [for_commands, for_checks, for_hook] = [(); 3].map(|()| current.clone());
        // The words come in a table, because mlua can refer to only some thousand values at once.
        let command = lua.create_function(move |lua, (words, count): (Table, usize)| {
            let words = words_in(&words, count);
            let reply = for_commands.with(|run| run.command(words).unwrap_or_else(|it| it))?;
            to_lua(lua, reply)
        })?;
        let check = lua.create_function(move |_, limit: Option<String>| {
            for_checks.with(|run| run.abort = run.abort.take().or(limit.as_deref().map(exceeded)))
        })?;
        let sha1 = lua.create_function(|_, text: LuaString| Ok(sha1_hex(&text.as_bytes())))?;
        let prelude = lua
            .load(&include_bytes!("sandbox.lua")[..])
            .set_name("=sandbox");
        let (environment, enter) = prelude.call((command, check, sha1))?;
        lua.set_hook(
            HookTriggers::new().every_nth_instruction(CHECK_EVERY),
            move |_, _| {
                for_hook
                    .with(|run| run.instructions += CHECK_EVERY)
                    .map(|()| VmState::Continue)
            },
        )?;
        lua.set_memory_limit(MAX_MEMORY)?;
        Ok(Self {
            lua,
            environment,
            enter,
            compiled: BTreeMap::new(),
            source_bytes: 0,
            current,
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
        let chunk = self
            .lua
            .load(source)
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
        state: State,
        cx: Context,
    ) -> Result<(State, Reply), Reply> {
        let script = self.compile(&call.source)?;
        let list = |words: &[Bytes]| {
            let words = words.iter().cloned().map(Reply::Bulk).collect();
            to_lua(&self.lua, Reply::Array(words)).map_err(|_| exceeded("memory"))
        };
        let arguments = (script, list(&call.keys)?, list(&call.arguments)?);
        let deadline = Instant::now() + MAX_TIME;
        self.current.0.replace(Some(Run {
            call,
            state,
            cx,
            instructions: 0,
            deadline,
            abort: None,
        }));
        let returned = self.enter.call::<Value>(arguments);
        let run = self.current.0.take().expect("it was just set");
        if let Some(abort) = run.abort {
            return Err(abort);
        }
        let reply = to_reply(&returned.map_err(|_| exceeded("memory"))?, 0, &mut {
            MAX_MESSAGE_BYTES
        });
        Ok((
            run.state,
            reply.ok_or_else(|| exceeded("the size and depth of a reply"))?,
        ))
    }
}

/// Returns `None` if the words are too large.
fn words_in(table: &Table, count: usize) -> Option<Result<Vec<Bytes>, Reply>> {
    let (mut words, mut room) = (Vec::new(), MAX_MESSAGE_BYTES);
    for index in 1..=count.max(1) {
        let Some(word) = to_word(&table.raw_get(index).ok()?) else {
            return Some(Err(Reply::error(
                "ERR Command arguments must be strings or integers",
            )));
        };
        room = room.checked_sub(word.len())?;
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
        let command = &COMMANDS[Command::index_of(&words).map_err(|error| self.abort(error))?];
        let fold = match (command.form, &words[1..]) {
            (Form::Keyed(fold, _), _) => fold,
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
            && let Some(refusal) = &self.call.write_refusal
        {
            return Err(refusal.clone());
        }
        let mut replies = Vec::new();
        for part in fold.parts(&words).map_err(|error| self.abort(error))? {
            if part.first() != self.call.keys.first() {
                return Err(self.abort(Reply::error(
                    "CROSSSLOT a script can access only KEYS[1]. Nothing was changed",
                )));
            }
            replies.push(
                command
                    .parse(part, self.cx.now)?
                    .apply(&mut self.state, &self.cx),
            );
        }
        let reply = fold.join(replies);
        if is_over_limit(&reply) {
            return Err(self.abort(reply));
        }
        if reply.weight(usize::MAX) > MAX_MEMORY {
            return Err(self.abort(exceeded("memory")));
        }
        Ok(reply)
    }
}
