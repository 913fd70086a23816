//! How this program talks to the nodes that are further processes of it: over TCP, a line of JSON asks, and a line of JSON
//! answers.

use anyhow::Result;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

/// Sends a request, and waits for its reply.
pub(crate) async fn exchange<R: DeserializeOwned>(
    stream: &mut BufReader<TcpStream>,
    request: &impl Serialize,
) -> Result<R> {
    stream.write_all((serde_json::to_string(request)? + "\n").as_bytes()).await?;
    let mut line = String::new();
    stream.read_line(&mut line).await?;
    Ok(serde_json::from_str(&line)?)
}

/// Answers the requests of one client. An error means that the client has gone.
pub(crate) async fn converse<Q: DeserializeOwned, F: Future<Output: Serialize>>(
    mut stream: TcpStream,
    answer: impl Fn(Q) -> F,
) -> Result<()> {
    stream.set_nodelay(true)?;
    let (reader, mut writer) = stream.split();
    let mut lines = BufReader::new(reader).lines();
    while let Some(line) = lines.next_line().await? {
        let answering = answer(serde_json::from_str(&line)?);
        let reply = serde_json::to_string(&answering.await)? + "\n";
        writer.write_all(reply.as_bytes()).await?;
    }
    Ok(())
}
