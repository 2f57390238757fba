//! The server side of the SOCKS5 handshake (RFC 1928). Only the CONNECT command with an IPv4 address is
//! supported.

use std::io;
use std::net::SocketAddr;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const VERSION: u8 = 5;
const CONNECTION_REFUSED: u8 = 5;
/// The request bytes for connecting to an IPv4 address: the command, a reserved byte and the address type.
const CONNECT_IPV4: [u8; 3] = [1, 0, 1];

/// Negotiates the authentication method and reads the requested destination.
pub(super) async fn read_destination(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> io::Result<SocketAddr> {
    let unsupported = |message: &str| io::Error::new(io::ErrorKind::Unsupported, message.to_owned());
    let [version, methods] = read(stream).await?;
    if version != VERSION {
        return Err(unsupported("unsupported proxy protocol: expected SOCKS5"));
    }
    stream.read_exact(&mut vec![0; usize::from(methods)]).await?;
    // Select the method "no authentication required".
    stream.write_all(&[VERSION, 0]).await?;
    let [_version, request @ ..]: [u8; 4] = read(stream).await?;
    if request != CONNECT_IPV4 {
        return Err(unsupported("unsupported SOCKS5 request: expected CONNECT to an IPv4 address"));
    }
    let ip: [u8; 4] = read(stream).await?;
    let port = u16::from_be_bytes(read(stream).await?);
    Ok(SocketAddr::from((ip, port)))
}

/// Sends the reply that reports a successful or a refused connection.
pub(super) async fn reply(stream: &mut (impl AsyncWrite + Unpin), is_connected: bool) -> io::Result<()> {
    let status = if is_connected { 0 } else { CONNECTION_REFUSED };
    // The bound address is left as zeros, because no client needs it.
    stream.write_all(&[VERSION, status, 0, 1, 0, 0, 0, 0, 0, 0]).await
}

async fn read<const N: usize>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}
