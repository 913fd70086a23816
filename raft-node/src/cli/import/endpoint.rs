//! Where a member of etcd is, in the forms that `etcdctl` takes.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tonic::transport::Uri;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    /// As it was written.
    pub(super) text: String,
    /// The name that its certificate must have.
    host: String,
    socket: Socket,
    pub(super) has_tls: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Socket {
    Tcp { port: u16 },
    Unix(PathBuf),
}

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Endpoint {
    /// One whose scheme does not say so has TLS if the one before it has, and the first if `has_tls`.
    pub(super) fn parse_all(texts: &[String], mut has_tls: bool) -> Result<Vec<Endpoint>> {
        let mut all = Vec::new();
        for text in texts.iter().map(|text| text.trim()).filter(|text| !text.is_empty()) {
            ensure!(!text.contains('@'), "an endpoint cannot have a user or a password in it: give them with --user");
            let endpoint = Endpoint::parse(text, has_tls);
            let endpoint = endpoint.with_context(|| format!("`{text}` is no endpoint like https://10.0.0.1:2379"))?;
            has_tls = endpoint.has_tls;
            all.push(endpoint);
        }
        ensure!(!all.is_empty(), "--endpoints names no endpoint");
        Ok(all)
    }

    fn parse(text: &str, has_tls: bool) -> Result<Endpoint> {
        if let Some((scheme @ ("unix" | "unixs"), path)) = text.split_once(':') {
            let path = path.strip_prefix("//").unwrap_or(path);
            // etcd names such sockets `host:port`.
            let host = path.rsplit('/').next().and_then(|name| name.split(':').next()).unwrap_or(path).to_owned();
            let has_tls = has_tls || scheme == "unixs";
            return Ok(Endpoint { text: text.to_owned(), host, socket: Socket::Unix(path.into()), has_tls });
        }
        let (has_tls, address) = match text.split_once("://") {
            None => (has_tls, text),
            Some((scheme, address)) if scheme.eq_ignore_ascii_case("http") => (false, address),
            Some((scheme, address)) if scheme.eq_ignore_ascii_case("https") => (true, address),
            Some(_) => bail!("its scheme must be http, https, unix or unixs"),
        };
        let implied_host = if address.starts_with(':') { "localhost" } else { "" };
        let uri: Uri = format!("http://{implied_host}{address}").parse()?;
        let host = uri.host().context("it has no host")?;
        let port = match uri.port_u16() {
            Some(port) => port,
            None if uri.authority().is_some_and(|authority| authority != host) => bail!("its port is not valid"),
            None if has_tls => 443,
            None => 80,
        };
        let host = host.trim_matches(['[', ']']).to_owned();
        Ok(Endpoint { text: text.to_owned(), host, socket: Socket::Tcp { port }, has_tls })
    }

    /// The scheme and the authority of its requests, by which a proxy may route them.
    pub(super) fn origin(&self) -> String {
        let scheme = if self.has_tls { "https" } else { "http" };
        match self.socket {
            Socket::Tcp { port } if self.host.contains(':') => format!("{scheme}://[{}]:{port}", self.host),
            Socket::Tcp { port } => format!("{scheme}://{}:{port}", self.host),
            Socket::Unix(_) => format!("{scheme}://localhost"),
        }
    }

    /// Connects, with `tls` if this endpoint has it.
    pub(super) async fn dial(&self, tls: Option<Arc<ClientConfig>>) -> io::Result<Box<dyn Stream>> {
        let stream: Box<dyn Stream> = match &self.socket {
            Socket::Tcp { port } => {
                let stream = TcpStream::connect((self.host.as_str(), *port)).await?;
                stream.set_nodelay(true)?;
                Box::new(stream)
            }
            Socket::Unix(path) => Box::new(UnixStream::connect(path).await?),
        };
        let Some(tls) = tls.filter(|_| self.has_tls) else { return Ok(stream) };
        let name = ServerName::try_from(self.host.clone()).map_err(io::Error::other)?;
        Ok(Box::new(TlsConnector::from(tls).connect(name, stream).await?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(list: &str, has_tls: bool) -> Result<Vec<Endpoint>> {
        Endpoint::parse_all(&list.split(',').map(str::to_owned).collect::<Vec<_>>(), has_tls)
    }

    #[test]
    fn the_forms_of_etcdctl_are_read() {
        for (list, has_tls, expected) in [
            ("a:1", false, "http://a:1"),
            ("a:1", true, "https://a:1"),
            ("http://a:1/", true, "http://a:1"),
            (" HTTPS://[::1]:1 ,,b:2", false, "https://[::1]:1 https://b:2"),
            (":1,https://a", false, "http://localhost:1 https://a:443"),
        ] {
            let origins: Vec<_> = parse(list, has_tls).unwrap().iter().map(Endpoint::origin).collect();
            assert_eq!(origins.join(" "), expected);
        }
        for (text, path, has_tls) in [("unix:///run/a:1", "/run/a:1", false), ("unixs://a:1", "a:1", true)] {
            let found = parse(text, false).unwrap().remove(0);
            assert_eq!((found.socket, &*found.host, found.has_tls), (Socket::Unix(path.into()), "a", has_tls));
        }
        for bad in ["", "ftp://a:1", "a:99999", "a:b", "http://", "http://root:secret@a:1"] {
            assert!(!format!("{:#}", parse(bad, false).unwrap_err()).contains("secret"));
        }
    }
}
