//! Lua scripts, and their limits.

use dunlin_client::Key;
use dunlin_sim::Local;

use crate::listener::{dial, listen};
use crate::{array, ask, check};

const SCRIPTS: &str = r##"
    EVAL "return {1, 2.9, 'a', true, false, {ok='b'}, ARGV, nil, 3}" 0 x => [:1 :2 a :1 nil +b [x]]
    EVAL "redis.call('set', KEYS[1], 5, 'ex', 1e6) return redis.call('incr', KEYS[1])" 1 k => :6
    EVAL "redis.call('incr', KEYS[1]) error('no')" 1 k => -ERR user_script:1: no
    EVAL "return redis.call('hget', KEYS[1], 'f')" 1 k => -WRONGTYPE..
    EVAL "return redis.pcall('hget', KEYS[1], 'f').err" 1 k => WRONGTYPE..
    EVAL "redis.call('del', KEYS[1]) pcall(redis.call, 'get', 'other')" 1 k => -CROSSSLOT..
    EVAL "redis.call('del', KEYS[1]) redis.pcall('blpop', KEYS[1], 1)" 1 k => -ERR unknown..
    EVAL "redis.call('del', KEYS[1]) redis.debug('a')" 1 k => -ERR the script exceeded..
    EVAL "redis.call('del', 'k') redis.call('hset', 'k', 1, ('a'):rep(3e5))" 1 k => -ERR hash..
    EVAL "redis.call('del', 'k') redis.pcall('sadd', 'k', ('a'):rep(3e5))" 1 k => -ERR list, set..
    EVAL "redis.call('del', 'k') redis.pcall('sunion', 'k', 'other')" 1 k => -CROSSSLOT..
    EVAL_RO "redis.call('sadd', 's', 1)" 1 s => -ERR Write commands..
    EVAL "return redis.call('publish', 'channel', 1)" 0 => :0
    MULTI => +OK
    DEL k => +QUEUED
    SETRANGE k 99999999 a => +QUEUED
    EXEC => -ERR string exceeds..
    MULTI => +OK
    DEL k => +QUEUED
    EVAL "return cmsgpack" 1 k => +QUEUED
    EXEC => -ERR the script exceeded..
    EVAL "return #('a'):rep(999):match('^[a-zA-Z0-9_-]+$')" 0 => :999
    EVAL_RO "redis.call('del', KEYS[1])" 1 k => -ERR Write commands..
    EVAL "redis.call('mset', 'b', 1, 'a', 2) return KEYS" 3 b a b => [b a b]
    EVAL "redis.call('del', 'a', 'b') redis.pcall('get', 'other')" 2 a b => -CROSSSLOT..
    EVAL "redis.call('rename', 'b', 'c') return redis.call('mget', 'a', 'b', 'c')" 3 c b a => [2 nil 1]
    DEL a b c => :2
    EVAL "return 1" 1 => -ERR Number of keys..
    EVAL "return {ARGV[1]:match('^(%d+):(%a+)$')}" 0 12:ab => [12 ab]
    EVAL "local t = {3, 1} table.insert(t, 2) table.sort(t) return {unpack(t)}" 0 => [:1 :2 :3]
    EVAL "return redis.error_reply('MY a\\r\\n+b')" 0 => -MY a  +b
    EVAL "return cjson.encode(cjson.decode(ARGV[1]))" 0 '[1.5,null,{"a":"/"}]' => [1.5,null,{"a":"\/"}]
    EVAL "return {pcall(cjson.decode, '[1,')}" 0 => [nil Expected value but found T_END..
    EVAL "math.randomseed(1) return {math.random(1000), bit.tohex(bit.bxor(5, -1))}" 0 => [:42 fffffffa]
    EVAL "return {redis.call('echo', 1e21), redis.call('echo', 0.1), 1e30, {double=2}}" 0 => [1e+21 0.1 :-9223372036854775808 2]
    EVAL "return ARGV[1]:match(('(%d+)%p'):rep(6))" 0 2026-03-01:04:11:35.123 => 2026
    EVAL "return {rawget(_G, 'redis') == redis, next(os), getmetatable('').__index.len('a')}" 0 => [:1 clock :1]
    EVAL "return loadstring('return io')()" 0 => -ERR..
    EVAL "#!lua flags=no-writes\nreturn redis.call('del', KEYS[1])" 1 k => -ERR Write commands..
    SCRIPT LOAD "return 1" => e0e1f9fabfc9d4800c877a703b823ac0578ff8db
    EVALSHA E0E1F9FABFC9D4800C877A703B823AC0578FF8DB 0 => :1
    SCRIPT FLUSH => +OK
    EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0 => -NOSCRIPT..
    MULTI => +OK
    SCRIPT LOAD "return 1" => +QUEUED
    EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 1 k => +QUEUED
    EXEC => [e0e1f9fabfc9d4800c877a703b823ac0578ff8db :1]
    WATCH w => +OK
    SET w 1 => +OK
    MULTI => +OK
    SCRIPT FLUSH => +QUEUED
    EXEC => nil..
    EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0 => :1
    MULTI => +OK
    SCRIPT FLUSH => +QUEUED
    EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0 => +QUEUED
    EXEC => [+OK -NOSCRIPT..
    SCRIPT LOAD "\x1bLua" => -ERR Error compiling..
"##;

#[tokio::test]
#[ignore = "long"]
async fn scripts_change_their_keys_within_limits() {
    dunlin_tidy::deadline();
    let local = Local::start(1).expect("it starts");
    let listener = listen(&local, true);
    let redis = &mut dial(&listener).await;
    check(redis, SCRIPTS).await;
    for name in "io dofile require debug getfenv setfenv newproxy print".split(' ') {
        check(
            redis,
            &format!("EVAL 'return {name}' 0 => -ERR user_script:1: Script attempted.."),
        )
        .await;
    }
    for change in [
        "x = 1",
        "string.len = nil",
        "rawset(_G, 'x', 1)",
        "table.insert(math, 1)",
        "setmetatable(redis, {})",
        "getmetatable('').__index = nil",
    ] {
        check(redis, &format!("EVAL \"{change}\" 0 => -ERR..")).await;
    }
    for endless in [
        "local function f() while true do end end while true do xpcall(f, f) end",
        "pcall(function() local s = 'x' while true do s = s .. s end end)",
        "local t = {} t[1] = t return t",
        "string.find(('a'):rep(99), ('a*'):rep(20) .. 'b')",
        "table.insert({}, -2^31, 1)",
        "unpack({}, 0, 2^31 - 1)",
        "pcall(coroutine.wrap(function() while true do end end))",
        "loadstring(string.char(27) .. 'Lua')",
        "string.dump(type)",
        "local function f(n) if n > 0 then for _ = 1, 2 do coroutine.wrap(f)(n - 1) end end end f(40)",
        "local t = {} for _ = 1, 30 do t = {t, t, ('a'):rep(999)} end pcall(cjson.encode, t)",
    ] {
        let script = format!("redis.call('del', KEYS[1]) {endless}");
        check(
            redis,
            &format!("EVAL \"{script}\" 1 k => -ERR the script exceeded.."),
        )
        .await;
    }
    check(redis, "GET k => 7\nPERSIST k => :1").await;
}

#[tokio::test]
async fn scripts_are_shared_within_limits() {
    dunlin_tidy::deadline();
    let local = Local::start(1).expect("it starts");
    let listeners = [(); 2].map(|()| listen(&local, true));
    let (one, other) = (
        &mut dial(&listeners[0]).await,
        &mut dial(&listeners[1]).await,
    );
    let loaded = ask(one, "SCRIPT LOAD 'return math.random(2^30)'").await;
    let run = format!("EVALSHA {loaded} 0");
    assert_ne!(ask(one, &run).await, ask(other, &run).await);
    check(one, "EVAL 'return 1' 0 => :1").await;
    // This waits for the scripts before it.
    let settle = "SCRIPT LOAD 'return math.random(2^30)'";
    ask(one, settle).await;
    check(
        other,
        "SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db no => [:1 :0]",
    )
    .await;
    for number in 0..20 {
        let source = format!("return {number} --{}", "x".repeat(250_000));
        one.send(&array(&["EVAL", &source, "0"]))
            .await
            .expect("it is open");
        assert_eq!(one.reply().await.expect("it is open"), format!(":{number}"));
        ask(one, settle).await;
    }
    let system = local.client().await.expect("it runs").in_keyspace("system");
    let count = async || {
        system
            .scan()
            .prefix([Key::INTERNAL, b"script/"].concat())
            .count_keys()
            .await
    };
    assert_eq!(count().await, Ok(17));
    let third = listen(&local, true);
    assert!(ask(&mut dial(&third).await, &run).await.starts_with(':'));
    check(one, "SCRIPT FLUSH => +OK").await;
    assert_eq!(count().await, Ok(0));
    for _ in 0..100 {
        if ask(other, &run).await.starts_with("-NOSCRIPT") {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    panic!("the other node keeps a flushed script");
}
