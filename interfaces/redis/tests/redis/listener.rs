//! Tokens and rights, over a socket.

use std::net::Ipv4Addr;

use dunlin_client::{Millis, NodeId};
use dunlin_front::{Cluster, Listener, Settings};
use dunlin_protocol::{Right, Rights, Tokens};
use dunlin_redis::{Caller, Config};
use dunlin_sim::Local;

use crate::{ask, check};

pub(crate) fn listen(local: &Local, is_open: bool) -> Listener {
    let (credentials, mut config) = (local.options().credentials, Config::default());
    let cluster = Cluster::new(vec![NodeId(1)], local.options(), move || {
        Ok(credentials.clone())
    });
    let settings = Settings {
        tls: false,
        is_open,
        ..Settings::new((Ipv4Addr::LOCALHOST, 0).into())
    };
    config.databases.push("other".to_owned());
    config.has_scripts = true;
    dunlin_redis::start(settings, &config, cluster).expect("it starts")
}

pub(crate) async fn dial(listener: &Listener) -> Caller {
    Caller::new(
        tokio::net::TcpStream::connect(listener.local_addr())
            .await
            .expect("it listens"),
    )
}

#[tokio::test]
async fn a_token_gives_its_rights_until_it_is_revoked() -> dunlin_sim::Result {
    dunlin_tidy::deadline();
    let local = Local::start(1)?;
    let (listener, system) = (
        listen(&local, false),
        local.client().await?.in_keyspace("system"),
    );
    let mut tokens = Tokens::default();
    let [reader, writer] = [Right::Read, Right::Write].map(|right| {
        let rights = Rights::default().with("default", right);
        tokens
            .create(
                right.word(),
                [right as u8; 32],
                rights,
                Millis(1),
                Millis::NONE,
            )
            .expect("it is new")
    });
    system.put(Tokens::KEY, tokens.to_bytes()?).await?;
    let (redis, stranger) = (&mut dial(&listener).await, &mut dial(&listener).await);
    let table = format!(
        r#"GET k => -NOAUTH..
        HELLO 3 => -NOAUTH..
        AUTH nobody {reader} => -WRONGPASS..
        AUTH {reader} => +OK
        SET k 1 => -NOPERM..
        EVAL "return redis.call('incr', KEYS[1])" 1 k => -NOPERM..
        EVAL "return redis.call('get', KEYS[1])" 1 k => nil
        SELECT 1 => +OK
        GET k => -NOPERM..
        RESET => +RESET
        PING => -NOAUTH..
        HELLO 3 AUTH quorum {writer} => {{server dunlin version 7.2.0 proto :3..
        DUNLIN.LEVEL => quorum
        HSET k a 1 => :1
        HGETALL k => {{a 1}}
        FLUSHDB => -NOPERM..
        MULTI => +OK
        DEL k => +QUEUED"#
    );
    check(redis, &table).await;
    tokens.0.remove("write");
    system.put(Tokens::KEY, tokens.to_bytes()?).await?;
    // An unknown token makes the node read the tokens at once.
    check(stranger, "AUTH wrong => -WRONGPASS..").await;
    check(
        redis,
        &format!("EXEC => -NOAUTH..\nHLEN k => -NOAUTH..\nAUTH {reader} => +OK\nHLEN k => :1"),
    )
    .await;
    assert!(ask(stranger, "*100000\r").await.starts_with("-NOAUTH"));
    assert!(stranger.reply().await.is_err());
    Ok(())
}
