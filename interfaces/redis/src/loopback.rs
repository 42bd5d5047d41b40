//! `Caller`: a minimal Redis client, for tests and the simulator.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use dunlin_client::{Client, boxed};
use dunlin_front::{Boxed, Budget};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

use crate::connection::serve;
use crate::session::{Service, Session};
use crate::socket::{PIECE, Socket, Stream};

const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection that shows replies as text: `+OK`, `-ERR why`, `:1`, `nil`, a string as it is, an
/// array as `[a b]`, a map as `{a b}`, a set as `(a b)`, and a double as `,1.5`.
pub struct Caller(BufReader<Box<dyn Stream>>);

impl Service {
    /// Opens a connection in memory, with all the rights of `client`.
    pub fn connect(self: &Arc<Self>, client: &Client) -> Caller {
        self.connect_within(client, Budget::new(256 << 20))
    }

    /// Like [`connect`](Self::connect), with this memory.
    pub fn connect_within(self: &Arc<Self>, client: &Client, budget: Budget) -> Caller {
        let (near, far) = tokio::io::duplex(PIECE);
        let socket = Socket::new(Box::new(far), budget, STALL_TIMEOUT);
        let session = Session::new(self.clone(), Box::new(client.clone()), socket);
        tokio::spawn(serve(session, boxed(std::future::pending())));
        Caller::new(near)
    }
}

impl Caller {
    /// Uses a stream that is connected to a server.
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Self {
        Self(BufReader::new(Box::new(stream)))
    }

    /// Sends bytes as they are.
    pub async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes).await
    }

    /// Sends each line as an inline command, all at once, and returns the replies.
    pub async fn pipeline(&mut self, lines: &str) -> io::Result<Vec<String>> {
        self.send(format!("{lines}\n").as_bytes()).await?;
        let mut replies = Vec::new();
        for _ in lines.lines() {
            replies.push(self.reply().await?);
        }
        Ok(replies)
    }

    /// Reads one reply.
    pub fn reply(&mut self) -> Boxed<'_, io::Result<String>> {
        boxed(async move {
            let mut line = String::new();
            self.0.read_line(&mut line).await?;
            let line = line.strip_suffix("\r\n").ok_or(ErrorKind::UnexpectedEof)?;
            let (marker, rest) = line.split_at_checked(1).ok_or(ErrorKind::InvalidData)?;
            let (count, open, close) = match (marker, rest.parse::<usize>()) {
                ("+" | "-" | ":" | ",", _) => return Ok(line.to_owned()),
                ("_" | "$" | "*", Err(_)) => return Ok("nil".to_owned()),
                ("$" | "=", Ok(len)) => {
                    let mut bytes = vec![0; len + 2];
                    self.0.read_exact(&mut bytes).await?;
                    return Ok(String::from_utf8_lossy(&bytes[..len]).into_owned());
                }
                ("*", Ok(count)) => (count, '[', ']'),
                ("~", Ok(count)) => (count, '(', ')'),
                ("%", Ok(count)) => (2 * count, '{', '}'),
                _ => return Err(ErrorKind::InvalidData.into()),
            };
            let mut elements = Vec::new();
            for _ in 0..count {
                elements.push(self.reply().await?);
            }
            Ok(format!("{open}{}{close}", elements.join(" ")))
        })
    }
}
