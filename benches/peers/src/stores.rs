//! The clients for each store: chinwag's own client or HTTP, etcd over gRPC or HTTP, and Valkey in plain RESP.
//! Valkey gets one connection per session, because `WAIT` blocks a connection.

use std::sync::{Arc, Mutex};

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes, BytesMut};
use chinwag_client::{Client, Consistency, Context};
use chinwag_load::LoadSession;
use h2::client::SendRequest;
use http::uri::PathAndQuery;
use http::{HeaderName, HeaderValue, Method};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

/// The prefix of all keys of the workloads.
const KEY_PREFIX: &str = "key";

/// Connections to one of the clusters.
pub enum Connections {
    /// The clients, and the last context seen for each key.
    Chinwag {
        clients: Vec<Client>,
        contexts: Arc<Vec<Mutex<Option<Context>>>>,
    },
    /// One client for each node's address.
    Registers(Vec<Client>),
    Etcd(Vec<Channel>),
    /// The HTTP addresses. For chinwag, but not etcd, also the last context seen for each key.
    Http(Vec<std::net::SocketAddr>, Option<Arc<Vec<Mutex<String>>>>),
    /// One connection to each node, and the last context seen for each key.
    Http2(Vec<SendRequest<Bytes>>, Arc<Vec<Mutex<Option<HeaderValue>>>>),
    /// The primary's address.
    Valkey(String),
}

/// A client session, with one request in flight at a time.
pub enum Session {
    Chinwag { client: Client, contexts: Arc<Vec<Mutex<Option<Context>>>> },
    Registers(Client),
    Etcd(Grpc<Channel>),
    Http(HttpConnection, Option<Arc<Vec<Mutex<String>>>>),
    Http2(SendRequest<Bytes>, Arc<Vec<Mutex<Option<HeaderValue>>>>),
    Valkey { stream: TcpStream, received: BytesMut },
}

impl Connections {
    /// Uses `clients` for a workload on `keys` keys.
    pub fn chinwag(clients: Vec<Client>, keys: usize) -> Self {
        Self::Chinwag { clients, contexts: Arc::new((0..keys).map(|_| Mutex::default()).collect()) }
    }

    pub async fn session(&self, number: usize) -> Result<Session> {
        Ok(match self {
            Self::Chinwag { clients, contexts } => Session::Chinwag {
                client: clients[number % clients.len()].clone(),
                contexts: contexts.clone(),
            },
            Self::Registers(clients) => Session::Registers(clients[number % clients.len()].clone()),
            Self::Http(addresses, contexts) => {
                let stream = TcpStream::connect(addresses[number % addresses.len()]).await?;
                stream.set_nodelay(true)?;
                Session::Http(HttpConnection(stream, BytesMut::with_capacity(8192)), contexts.clone())
            }
            Self::Http2(connections, contexts) => {
                Session::Http2(connections[number % connections.len()].clone(), contexts.clone())
            }
            Self::Etcd(channels) => Session::Etcd(Grpc::new(channels[number % channels.len()].clone())),
            Self::Valkey(address) => {
                let stream = TcpStream::connect(address).await?;
                stream.set_nodelay(true)?;
                Session::Valkey { stream, received: BytesMut::new() }
            }
        })
    }
}

impl LoadSession for Session {
    type Error = anyhow::Error;

    /// Reads a key. A missing value counts as an error.
    async fn get(&mut self, key: usize) -> Result<()> {
        match self {
            Self::Chinwag { client, contexts } => {
                let value = client.get(key_name(key)).consistency(Consistency::Quorum).await?;
                *contexts[key].lock().expect("the lock is not poisoned") = Some(value.context);
                ensure!(!value.siblings.is_empty(), "key not found");
            }
            Self::Registers(client) => {
                ensure!(client.read(key_name(key)).await?.is_some(), "key not found")
            }
            Self::Http(http, Some(contexts)) => http.chinwag("GET", key, &contexts[key], b"").await?,
            Self::Http2(http, contexts) => send_http2(http, key, &contexts[key], None).await?,
            Self::Http(http, None) => http.etcd("range", key, String::new()).await?,
            Self::Etcd(grpc) => {
                let request = RangeRequest { key: key_name(key).into() };
                let found: RangeResponse = call_grpc(grpc, request, "/etcdserverpb.KV/Range").await?;
                ensure!(found.count == 1, "key not found");
            }
            Self::Valkey { stream, received } => {
                stream.write_all(&encode_command(&[b"GET", key_name(key).as_bytes()])).await?;
                ensure!(read_reply(stream, received).await? > 0, "key not found");
            }
        }
        Ok(())
    }

    async fn put(&mut self, key: usize, value: Bytes) -> Result<()> {
        match self {
            Self::Chinwag { client, contexts } => {
                let mut put = client.put(key_name(key), value).consistency(Consistency::Quorum);
                if let Some(context) = contexts[key].lock().expect("the lock is not poisoned").clone() {
                    put = put.context(context);
                }
                let written = put.await?;
                *contexts[key].lock().expect("the lock is not poisoned") = Some(written.context);
            }
            Self::Registers(client) => drop(client.write(key_name(key), value).await?),
            Self::Http(http, Some(contexts)) => http.chinwag("PUT", key, &contexts[key], &value).await?,
            Self::Http2(http, contexts) => send_http2(http, key, &contexts[key], Some(value)).await?,
            Self::Http(http, None) => {
                http.etcd("put", key, format!(r#","value":"{}""#, STANDARD.encode(value))).await?
            }
            Self::Etcd(grpc) => {
                let request = PutRequest { key: key_name(key).into(), value };
                let _: PutResponse = call_grpc(grpc, request, "/etcdserverpb.KV/Put").await?;
            }
            Self::Valkey { stream, received } => {
                let mut commands = encode_command(&[b"SET", key_name(key).as_bytes(), &value]);
                commands.extend(encode_command(&[b"WAIT", b"1", b"1000"]));
                stream.write_all(&commands).await?;
                read_reply(stream, received).await?;
                ensure!(read_reply(stream, received).await? >= 1, "no replica acknowledged the write");
            }
        }
        Ok(())
    }

    /// Reads the key first to learn its context, so that the put replaces any existing value.
    async fn preload(&mut self, key: usize, value: Bytes) -> Result<()> {
        self.get(key).await.ok();
        self.put(key, value).await.context("failed to preload a key")
    }
}

/// One HTTP/1.1 connection and its receive buffer.
pub struct HttpConnection(TcpStream, BytesMut);

impl HttpConnection {
    async fn chinwag(
        &mut self,
        method: &str,
        key: usize,
        context: &Mutex<String>,
        value: &[u8],
    ) -> Result<()> {
        let context_header = if method == "PUT" {
            context.lock().expect("the lock is not poisoned").clone()
        } else {
            String::new()
        };
        let head = self
            .send(format!("{method} {} HTTP/1.1\r\n{context_header}", http_path(key, method == "PUT")), value)
            .await?;
        let header = head.split_inclusive('\n').find(|it| it.starts_with("chinwag-context"));
        *context.lock().expect("the lock is not poisoned") = header.unwrap_or_default().to_owned();
        Ok(())
    }

    async fn etcd(&mut self, operation: &str, key: usize, extra_fields: String) -> Result<()> {
        let body = format!(r#"{{"key":"{}"{extra_fields}}}"#, STANDARD.encode(key_name(key)));
        self.send(format!("POST /v3/kv/{operation} HTTP/1.1\r\n"), body.as_bytes()).await.map(drop)
    }

    /// Sends a request and returns the response's head. Fails on an error status.
    async fn send(&mut self, head: String, body: &[u8]) -> Result<String> {
        let Self(stream, received) = self;
        stream
            .write_all(
                &[
                    format!("{head}Host: localhost\r\nContent-Length: {}\r\n\r\n", body.len()).as_bytes(),
                    body,
                ]
                .concat(),
            )
            .await?;
        loop {
            ensure!(stream.read_buf(received).await? > 0, "the connection was closed");
            let Some(end) = received.windows(4).position(|window| window == b"\r\n\r\n") else { continue };
            let head = String::from_utf8_lossy(&received[..end + 4]).into_owned();
            let length = head
                .lines()
                .filter_map(|it| it.split_once(": "))
                .find(|it| it.0.eq_ignore_ascii_case("content-length"));
            if received.len() >= head.len() + length.map_or(Ok(0), |it| it.1.parse())? {
                received.clear();
                ensure!(matches!(head.get(9..12), Some("200" | "204")), "{head}");
                return Ok(head);
            }
        }
    }
}

/// Returns the path for a put, or for a get of the raw value.
fn http_path(key: usize, is_put: bool) -> String {
    format!("/v1/buckets/default/{}/{}", if is_put { "keys" } else { "raw" }, key_name(key))
}

/// Sends a put of `value` over HTTP/2, or a get if `value` is `None`.
async fn send_http2(
    http: &mut SendRequest<Bytes>,
    key: usize,
    context: &Mutex<Option<HeaderValue>>,
    value: Option<Bytes>,
) -> Result<()> {
    const CONTEXT: HeaderName = HeaderName::from_static("chinwag-context");
    let mut request =
        http::Request::get(format!("http://localhost{}", http_path(key, value.is_some()))).body(())?;
    if let Some(value) = &value {
        *request.method_mut() = Method::PUT;
        request.headers_mut().insert(http::header::CONTENT_LENGTH, value.len().into());
        request.headers_mut().extend(
            context.lock().expect("the lock is not poisoned").clone().map(|header| (CONTEXT, header)),
        );
    }
    std::future::poll_fn(|cx| http.poll_ready(cx)).await?;
    let (response, mut body) = http.send_request(request, value.is_none())?;
    value.map(|data| body.send_data(data, true)).transpose()?;
    let (mut head, mut body) = response.await?.into_parts();
    ensure!(matches!(head.status.as_u16(), 200 | 204), "{head:?}");
    while let Some(bytes) = body.data().await {
        body.flow_control().release_capacity(bytes?.len())?;
    }
    *context.lock().expect("the lock is not poisoned") = head.headers.remove(CONTEXT);
    Ok(())
}

fn key_name(key: usize) -> String {
    format!("{KEY_PREFIX}{key:012}")
}

/// The subset of etcd's v3 API that a get and a put need.
#[derive(Clone, PartialEq, prost::Message)]
struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RangeResponse {
    #[prost(int64, tag = "4")]
    count: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PutResponse {}

async fn call_grpc<Q, A>(grpc: &mut Grpc<Channel>, request: Q, method: &'static str) -> Result<A>
where
    Q: prost::Message + 'static,
    A: prost::Message + Default + 'static,
{
    grpc.ready().await?;
    let codec = ProstCodec::<Q, A>::default();
    let response = grpc.unary(tonic::Request::new(request), PathAndQuery::from_static(method), codec).await?;
    Ok(response.into_inner())
}

/// Encodes a Valkey command in RESP.
pub fn encode_command(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// Reads the next RESP reply. Returns an integer reply's value, a bulk string's length (-1 for null), or 0
/// for a simple string.
pub async fn read_reply(stream: &mut TcpStream, received: &mut BytesMut) -> Result<i64> {
    let (kind, line) = loop {
        if let Some(end) = received.windows(2).position(|window| window == b"\r\n") {
            let line = received.split_to(end + 2);
            break (line[0], String::from_utf8_lossy(&line[1..end]).into_owned());
        }
        ensure!(stream.read_buf(received).await? > 0, "Valkey has closed the connection");
    };
    ensure!(kind != b'-', "Valkey returned an error: {line}");
    if kind == b'+' {
        return Ok(0);
    }
    let number: i64 = line.parse()?;
    if let (b'$', Ok(length)) = (kind, usize::try_from(number)) {
        while received.len() < length + 2 {
            ensure!(stream.read_buf(received).await? > 0, "Valkey has closed the connection");
        }
        received.advance(length + 2);
    }
    Ok(number)
}
