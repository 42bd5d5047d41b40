//! `Connection`: calls methods of an etcd node. This is gRPC, which is HTTP/2 with a frame around
//! each message.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use http::{HeaderMap, Request};
use prost::Message;
use tokio::net::TcpStream;

use super::Result;

/// A byte that says whether the message is compressed, and its length in 4 bytes.
const FRAME_HEAD: usize = 5;

#[derive(Clone, Debug)]
pub(crate) struct Connection {
    address: String,
    sender: SendRequest<Bytes>,
}

impl Connection {
    pub(crate) async fn open(address: &str) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = h2::client::handshake(stream).await?;
        // If the connection fails, so do all calls.
        tokio::spawn(connection);
        let address = address.to_owned();
        Ok(Self { address, sender })
    }

    /// Calls a method of the key-value service.
    pub(crate) async fn call<A: Message + Default>(
        &self,
        method: &str,
        message: &impl Message,
    ) -> Result<A> {
        let request = Request::post(format!("http://{}/etcdserverpb.KV/{method}", self.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        let mut frame = BytesMut::with_capacity(FRAME_HEAD + message.encoded_len());
        frame.put_u8(0);
        frame.put_u32(u32::try_from(message.encoded_len())?);
        message.encode(&mut frame)?;

        let mut sender = self.sender.clone().ready().await?;
        let (response, mut stream) = sender.send_request(request, false)?;
        stream.send_data(frame.freeze(), true)?;
        let (head, mut body) = response.await?.into_parts();
        let mut answer = BytesMut::new();
        while let Some(part) = body.data().await {
            let part = part?;
            body.flow_control().release_capacity(part.len())?;
            answer.extend_from_slice(&part);
        }
        // A call that fails at once has its status in the head.
        check(&head.headers)?;
        check(&body.trailers().await?.unwrap_or_default())?;
        if answer.len() < FRAME_HEAD {
            return Err("an answer without a message".into());
        }
        answer.advance(FRAME_HEAD);
        Ok(A::decode(answer)?)
    }
}

fn check(headers: &HeaderMap) -> Result<()> {
    match headers.get("grpc-status") {
        Some(status) if status != "0" => {
            let message = headers.get("grpc-message").unwrap_or(status);
            Err(format!("etcd answers: {}", message.to_str()?).into())
        }
        _ => Ok(()),
    }
}
