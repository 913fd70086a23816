//! Ways that pass only TCP. The framing is written out here once more, so that a change of it fails a test.

use std::io;
use std::net::{IpAddr, SocketAddr};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};

/// Of a caller that listens nowhere.
pub(crate) const PREFACE: &[u8] = b"raft-tcp/1\0\0";

/// Returns a UDP address. The packets of the first sender to it reach `node` over TCP, from the address `source`.
pub(crate) async fn to_node(source: IpAddr, node: SocketAddr) -> SocketAddr {
    let (udp, tcp) = (UdpSocket::bind((source, 0)).await.unwrap(), TcpSocket::new_v4().unwrap());
    tcp.bind((source, 0).into()).unwrap();
    let mut tcp = tcp.connect(node).await.unwrap();
    tcp.write_all(PREFACE).await.unwrap();
    let address = udp.local_addr().unwrap();
    tokio::spawn(async move {
        udp.connect(udp.peek_sender().await?).await?;
        carry(tcp, udp).await
    });
    address
}

/// Returns a TCP address, whose callers reach the QUIC `server` over UDP.
pub(crate) async fn to_server(server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind((server.ip(), 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut tcp, _)) = listener.accept().await {
            tokio::spawn(async move {
                tcp.read_exact(&mut [0; PREFACE.len()]).await?;
                let udp = UdpSocket::bind((server.ip(), 0)).await?;
                udp.connect(server).await?;
                carry(tcp, udp).await
            });
        }
    });
    address
}

async fn carry(mut tcp: TcpStream, udp: UdpSocket) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    let (mut reader, mut writer) = tcp.split();
    let to_udp = async {
        loop {
            let mut packet = vec![0; reader.read_u16_le().await?.into()];
            reader.read_exact(&mut packet).await?;
            udp.send(&packet).await?;
        }
    };
    let to_tcp = async {
        let mut packet = vec![0; 1 << 16];
        loop {
            let length = udp.recv(&mut packet).await?;
            writer.write_all(&[&(length as u16).to_le_bytes(), &packet[..length]].concat()).await?;
        }
    };
    tokio::select! {
        ended = to_udp => ended,
        ended = to_tcp => ended,
    }
}
