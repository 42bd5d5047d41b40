//! The loop of a connection: it reads requests, hands them to the session, and writes the replies.

use std::io;

use dunlin_client::boxed;
use dunlin_front::Boxed;
use tokio::time::{Instant, timeout_at};

use crate::memory::Lease;
use crate::resp::{Parsed, Parser, Reply};
use crate::session::Session;
use crate::socket::PIECE;

/// Serves until the client leaves or stalls, or is idle when `closing` has completed.
pub(crate) fn serve(mut session: Session, closing: Boxed<'static, ()>) -> Boxed<'static, ()> {
    boxed(async move {
        // Nobody is left to hear of an error.
        if converse(&mut session, closing).await.is_ok() {
            let _ = session.socket.close().await;
        }
    })
}

async fn converse(session: &mut Session, mut closing: Boxed<'static, ()>) -> io::Result<()> {
    let (mut parser, mut words) = (Parser::default(), Vec::new());
    // The memory of a large request.
    let mut lease = Lease::default();
    // When an incomplete request stalls, and how much has arrived towards moving that time.
    let mut stall: Option<(Instant, usize)> = None;
    while !session.has_quit {
        let limits = session.limits();
        match parser.next(&mut session.socket.input, limits, &mut words) {
            Ok(Parsed::Request) if session.gate.is_some() => {
                boxed(session.pass_gate(&words)).await?
            }
            Ok(Parsed::Request) => session.handle(&words).await?,
            Ok(Parsed::TooLarge) => session.refuse_size().await?,
            Err(why) => {
                return session
                    .refuse(Reply::err(format!("Protocol error: {why}")))
                    .await;
            }
            Ok(Parsed::Incomplete(bytes)) => {
                words.shrink_to(64);
                session.finish_wave().await?;
                session.socket.flush().await?;
                if bytes > PIECE
                    && let Err(error) = boxed(lease.grow_to(&session.socket.budget, bytes)).await
                {
                    parser.skip(&mut session.socket.input);
                    session.refuse(error.into()).await?;
                } else {
                    let is_idle = session.socket.input.is_empty() && !parser.is_skipping();
                    if !receive(session, is_idle, &mut stall, &mut closing).await? {
                        break;
                    }
                    continue;
                }
            }
        }
        stall = None;
        if lease.used() > 0 {
            session.finish_wave().await?;
            lease = Lease::default();
        }
    }
    Ok(())
}

/// Waits for input. Returns `false` if the connection is closing.
async fn receive(
    session: &mut Session,
    is_idle: bool,
    stall: &mut Option<(Instant, usize)>,
    closing: &mut Boxed<'static, ()>,
) -> io::Result<bool> {
    // Pools keep idle connections for ever, but a stranger holds no slot against others.
    let rests = is_idle && session.socket.is_trusted && !session.holds_memory();
    let may_close = rests || !session.socket.is_trusted;
    session.host.set_busy(!may_close);
    let socket = &mut session.socket;
    let reading = async {
        if rests {
            *stall = None;
            return socket.read().await.map(drop);
        }
        let (deadline, len) = stall.get_or_insert((Instant::now() + socket.stall_timeout, 0));
        *len += timeout_at(*deadline, socket.read()).await??;
        stall.take_if(|(_, len)| *len >= PIECE);
        Ok(())
    };
    // Input comes first, because clients would resend all of a pipeline that is cut short.
    tokio::select! {
        biased;
        read = reading => read?,
        () = closing, if may_close => return Ok(false),
    }
    session.host.set_busy(session.socket.is_trusted);
    Ok(true)
}
