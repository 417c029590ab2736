//! A gRPC proxy in front of real etcd that denies some methods, as releases do that keep them for root.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use h2::client::SendRequest;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::{Request, Response};
use tokio::net::TcpStream;

use crate::background::{BackgroundTask, listen_on_free_port};

type ProxyResult = Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// Settings and counter of a [`DenyingProxy`].
#[derive(Default)]
pub struct DenialRules {
    /// The port of the member, on this host and without TLS.
    pub target: u16,
    /// The denied methods, such as `/Status`.
    pub methods: &'static [&'static str],
    /// The number of denied calls.
    pub denied: usize,
}

/// The proxy. It stops when it is dropped.
pub struct DenyingProxy {
    pub url: String,
    /// Its rules, which apply to the next call.
    pub rules: Arc<Mutex<DenialRules>>,
    _work: BackgroundTask,
}

impl DenyingProxy {
    /// Starts a proxy without a target, so that a member can advertise it.
    pub fn start() -> Self {
        let ((listener, port), rules) = (listen_on_free_port(128), Arc::default());
        let shared = Arc::clone(&rules);
        let work = BackgroundTask::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serve_client(client, Arc::clone(&shared)));
            }
        });
        DenyingProxy { url: format!("http://127.0.0.1:{port}"), rules, _work: work }
    }
}

async fn serve_client(client: TcpStream, rules: Arc<Mutex<DenialRules>>) -> ProxyResult {
    let port = rules.lock().expect("the rules").target;
    let server = TcpStream::connect(("127.0.0.1", port)).await?;
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    let (server, connection) = h2::client::handshake(server).await?;
    tokio::spawn(connection);
    let mut client = h2::server::handshake(client).await?;
    while let Some((request, respond)) = client.accept().await.transpose()? {
        let mut rules = rules.lock().expect("the rules");
        if rules.methods.iter().any(|method| request.uri().path().ends_with(method)) {
            rules.denied += 1;
            tokio::spawn(deny_call(request.into_body(), respond));
        } else {
            tokio::spawn(forward_call(request, respond, server.clone()));
        }
    }
    Ok(())
}

async fn deny_call(mut body: RecvStream, mut respond: SendResponse<Bytes>) -> ProxyResult {
    while body.data().await.transpose()?.is_some() {}
    respond.send_response(tonic::Status::permission_denied("etcdserver: permission denied").into_http(), true)?;
    Ok(())
}

async fn forward_call(
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
    server: SendRequest<Bytes>,
) -> ProxyResult {
    let (head, body) = request.into_parts();
    let (response, upstream) = server.ready().await?.send_request(Request::from_parts(head, ()), false)?;
    tokio::spawn(copy_body(body, upstream));
    let (head, body) = response.await?.into_parts();
    let is_complete = head.headers.contains_key("grpc-status");
    let downstream = respond.send_response(Response::from_parts(head, ()), is_complete)?;
    if is_complete { Ok(()) } else { copy_body(body, downstream).await }
}

async fn copy_body(mut from: RecvStream, mut to: SendStream<Bytes>) -> ProxyResult {
    while let Some(data) = from.data().await.transpose()? {
        from.flow_control().release_capacity(data.len())?;
        to.send_data(data, false)?;
    }
    Ok(match from.trailers().await? {
        Some(trailers) => to.send_trailers(trailers),
        None => to.send_data(Bytes::new(), true),
    }?)
}
