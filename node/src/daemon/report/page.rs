//! A page about a running run, for a browser, and its metrics for Prometheus.
//!
//! | path | what |
//! |---|---|
//! | `/` | the page; it needs no other site |
//! | `/view.json` | what the page shows ([`RunView`]) |
//! | `/metrics` | numbers for Prometheus |
//!
//! Nothing can be changed here. But every program that reaches the address can read it. So the default is the loopback
//! interface. Requests for other host names are refused. Otherwise a foreign site could read the page through a name
//! that points to this machine (DNS rebinding). If the user has named the address, `/metrics` answers to all names,
//! because Prometheus asks by name.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{
    ACCEPT, ALLOW, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, HeaderValue,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::daemon::report::api::Handle;
use crate::daemon::report::metrics;
use crate::daemon::report::status_report::StatusReport;
use crate::daemon::report::view::RunView;

/// The page.
const PAGE: &str = include_str!("page.html");

/// The content types of metrics.
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Port of the page, if it is free.
const PORT: u16 = 7118;

/// Maximum number of connections that are served at a time. One more ends the oldest, so idle ones hold nothing up.
const CONNECTIONS_MAX: usize = 32;

/// Maximum time for a connection, which is one request.
const PATIENCE: Duration = Duration::from_secs(10);

/// Opens the page's address. Without one, it is on the loopback interface.
///
/// # Errors
/// The address cannot be used.
pub async fn listen(address: Option<SocketAddr>) -> std::io::Result<TcpListener> {
    let usual = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    match address {
        Some(address) => TcpListener::bind(address).await,
        None => match TcpListener::bind(usual(PORT)).await {
            Ok(listener) => Ok(listener),
            Err(_) => TcpListener::bind(usual(0)).await,
        },
    }
}

/// Answers requests until the task is dropped. With several nodes of one run, the page shows them together.
pub async fn serve(listener: TcpListener, handles: Vec<Handle>, is_named: bool) {
    let mut connections: VecDeque<JoinHandle<()>> = VecDeque::new();
    let handles = Arc::new(handles);
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // Most likely the process has too many open files. That passes.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let handles = Arc::clone(&handles);
        connections.retain(|connection| !connection.is_finished());
        if connections.len() == CONNECTIONS_MAX
            && let Some(oldest) = connections.pop_front()
        {
            oldest.abort();
        }
        connections.push_back(tokio::spawn(async move {
            let service = service_fn(|request| answer(request, Arc::clone(&handles), is_named));
            let mut server = http1::Builder::new();
            server.timer(TokioTimer::new()).keep_alive(false);
            let served = server.serve_connection(TokioIo::new(stream), service);
            // A client that is too slow or hangs up gets no answer.
            let _ = tokio::time::timeout(PATIENCE, served).await;
        }));
    }
}

/// Whether a request names this machine by an address, or as `localhost`.
fn is_direct(host: Option<&HeaderValue>) -> bool {
    let Some(host) = host.and_then(|host| host.to_str().ok()) else { return false };
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    };
    name.eq_ignore_ascii_case("localhost")
        || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

async fn answer(
    request: Request<Incoming>,
    handles: Arc<Vec<Handle>>,
    is_named: bool,
) -> Result<Response<String>, Infallible> {
    let respond = |status: StatusCode, kind: &'static str, text: String| {
        let mut response = Response::new(text);
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        let policy = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; \
                      connect-src 'self'; frame-ancestors 'none'";
        headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(policy));
        response
    };
    const TEXT: &str = "text/plain; charset=utf-8";
    let is_for_all = is_named && request.uri().path() == "/metrics";
    if !is_for_all && !is_direct(request.headers().get(HOST)) {
        let text = "this page answers only to an address of this machine, or to localhost\n";
        return Ok(respond(StatusCode::FORBIDDEN, TEXT, text.into()));
    }
    // The server leaves out the body of an answer to HEAD.
    if ![Method::GET, Method::HEAD].contains(request.method()) {
        let mut response = respond(StatusCode::METHOD_NOT_ALLOWED, TEXT, "GET only\n".into());
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return Ok(response);
    }
    let found = match request.uri().path() {
        "/" => Some(("text/html; charset=utf-8", PAGE.to_owned())),
        "/view.json" => view(&handles).await.map(|text| ("application/json", text)),
        "/metrics" if wants_plain(request.headers().get(ACCEPT)) => {
            numbers(&handles).await.map(|text| (PROMETHEUS, metrics::plain(&text)))
        }
        "/metrics" => numbers(&handles).await.map(|text| (OPEN_METRICS, text)),
        _ => {
            let text = "there are /, /view.json and /metrics\n";
            return Ok(respond(StatusCode::NOT_FOUND, TEXT, text.into()));
        }
    };
    Ok(match found {
        Some((kind, text)) => respond(StatusCode::OK, kind, text),
        None => respond(StatusCode::SERVICE_UNAVAILABLE, TEXT, "the node is ending\n".into()),
    })
}

/// Whether a client knows only the older format of Prometheus.
fn wants_plain(accept: Option<&HeaderValue>) -> bool {
    let accept = accept.and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    accept.contains("text/plain") && !accept.contains("openmetrics")
}

async fn view(handles: &[Handle]) -> Option<String> {
    serde_json::to_string(&view_of_all(handles).await?).ok()
}

/// What all nodes of this process see together.
pub(crate) async fn view_of_all(handles: &[Handle]) -> Option<RunView> {
    let mut views = Vec::with_capacity(handles.len());
    for handle in handles {
        views.extend(handle.status_report().await.map(|status_report| status_report.view));
    }
    RunView::of_all(views)
}

/// The metrics of the first node.
async fn numbers(handles: &[Handle]) -> Option<String> {
    let StatusReport { status, members, view, .. } = handles.first()?.status_report().await?;
    Some(metrics::text(&status, &members, view.points.last()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn idle_connections_make_room_for_a_request() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let listener = listen(Some((Ipv4Addr::LOCALHOST, 0).into())).await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve(listener, Vec::new(), false));
        let mut streams = Vec::new();
        for _ in 0..=CONNECTIONS_MAX {
            streams.push(tokio::net::TcpStream::connect(address).await.unwrap());
        }
        // The newest is answered while the second oldest is still open. The oldest has made room.
        for (index, is_answered) in [(CONNECTIONS_MAX, true), (1, true), (0, false)] {
            let (stream, mut text) = (&mut streams[index], String::new());
            let _ = stream.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
            let _ = stream.read_to_string(&mut text).await;
            assert_eq!(text.starts_with("HTTP/1.1 200"), is_answered, "{index}");
        }
    }

    #[test]
    fn foreign_host_names_are_refused() {
        let is = |host: &'static str| is_direct(Some(&HeaderValue::from_static(host)));
        assert!(is("127.0.0.1:7118") && is("localhost") && is("localhost:80") && is("[::1]:7118"));
        assert!(is("192.168.1.20") && is("LOCALHOST:7118"));
        assert!(!is("evil.example:7118") && !is("localhost.evil.example") && !is(""));
        assert!(!is_direct(None));
    }
}
