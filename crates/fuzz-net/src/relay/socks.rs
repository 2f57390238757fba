//! The beginning of a connection through a SOCKS5 proxy (RFC 1928): where it is to go. It refuses everything but plain
//! connections to IPv4 addresses.

use std::io;
use std::net::SocketAddr;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const VERSION: u8 = 5;
/// To connect to an IPv4 address: command, a reserved byte, kind of address.
const CONNECT_IPV4: [u8; 3] = [1, 0, 1];

/// Hears where a connection is to go.
pub(super) async fn read_destination(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> io::Result<SocketAddr> {
    let unsupported = |message: &str| io::Error::new(io::ErrorKind::Unsupported, message.to_owned());
    let [version, methods] = read(stream).await?;
    if version != VERSION {
        return Err(unsupported("no SOCKS5"));
    }
    stream.read_exact(&mut vec![0; usize::from(methods)]).await?;
    // No credentials are needed.
    stream.write_all(&[VERSION, 0]).await?;
    let [_version, request @ ..]: [u8; 4] = read(stream).await?;
    if request != CONNECT_IPV4 {
        return Err(unsupported("neither a plain connection nor an IPv4 address"));
    }
    let ip: [u8; 4] = read(stream).await?;
    let port = u16::from_be_bytes(read(stream).await?);
    Ok(SocketAddr::from((ip, port)))
}

/// Says that the connection is there.
pub(super) async fn reply_connected(stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    // The address of this end is of no use to anybody.
    stream.write_all(&[VERSION, 0, 0, 1, 0, 0, 0, 0, 0, 0]).await
}

async fn read<const N: usize>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}
