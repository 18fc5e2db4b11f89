//! Tests with a mock router on loopback.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

use parking_lot::Mutex;

use super::*;

const SERVICE: &str = "urn:schemas-upnp-org:service:WANIPConnection:1";

/// The lease of each mapping, by its protocol and port.
type Leases = Arc<Mutex<BTreeMap<String, String>>>;

/// Starts a mock router with this external address. Returns the options that find it.
fn mock_router(outer: &'static str, leases: Leases) -> SearchOptions {
    let search = UdpSocket::bind("127.0.0.1:0").unwrap();
    let web = TcpListener::bind("127.0.0.1:0").unwrap();
    let options = SearchOptions {
        bind_addr: ([127, 0, 0, 1], 0).into(),
        broadcast_address: search.local_addr().unwrap(),
        timeout: Some(Duration::from_secs(120)),
        ..SearchOptions::default()
    };
    std::thread::spawn(move || {
        let (_, asker) = search.recv_from(&mut [0; 1500]).unwrap();
        let place = web.local_addr().unwrap();
        let answer = format!("HTTP/1.1 200 OK\r\nLOCATION: http://{place}/device\r\n\r\n");
        search.send_to(answer.as_bytes(), asker).unwrap();
        for stream in web.incoming() {
            serve(&stream.unwrap(), outer, &leases);
        }
    });
    options
}

fn serve(mut stream: &TcpStream, outer: &str, leases: &Leases) {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map(Result::unwrap);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name));
    let len = header("content-length: ").map_or(0, |len| len.parse().unwrap());
    let body = std::io::read_to_string(reader.take(len)).unwrap();
    let field = |name: &str| {
        let rest = body.split_once(&format!("<New{name}>")).unwrap().1;
        rest.split('<').next().unwrap().to_owned()
    };
    let action = header("soapaction: ").map(|it| it.trim_matches('"').rsplit('#').next().unwrap());
    let mapping = || format!("{} {}", field("Protocol"), field("ExternalPort"));
    match action {
        Some("AddPortMapping") => _ = leases.lock().insert(mapping(), field("LeaseDuration")),
        Some("DeletePortMapping") => _ = leases.lock().remove(&mapping()),
        _ => {}
    }
    let answer = match action {
        Some(action) => format!(
            "<Envelope><Body><{action}Response><NewExternalIPAddress>{outer}</NewExternalIPAddress></{action}Response></Body></Envelope>"
        ),
        None => description(),
    };
    let len = answer.len();
    write!(stream, "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {len}\r\n\r\n{answer}")
        .unwrap();
}

/// One document that describes both the device and its actions.
fn description() -> String {
    let arguments = ["Protocol", "ExternalPort", "LeaseDuration"].map(|name| {
        format!("<argument><name>New{name}</name><direction>in</direction></argument>")
    });
    let action = |name: &str, arguments: &[String]| {
        format!(
            "<action><name>{name}</name><argumentList>{}</argumentList></action>",
            arguments.concat()
        )
    };
    format!(
        "<root><device><serviceList><service><serviceType>{SERVICE}</serviceType><SCPDURL>/device</SCPDURL>\
         <controlURL>/control</controlURL></service></serviceList></device><actionList>{}{}</actionList></root>",
        action("AddPortMapping", &arguments),
        action("DeletePortMapping", &arguments[..2])
    )
}

fn address(text: &str) -> Multiaddr {
    text.parse().unwrap()
}

#[tokio::test]
async fn mappings_are_short_and_end_with_the_node() {
    let leases = Leases::default();
    let mut mappings = PortMappings::start(mock_router("203.0.113.9", leases.clone())).unwrap();
    // The last address is in a network without the router.
    let listening =
        ["/ip4/127.0.0.1/tcp/4001", "/ip4/127.0.0.1/udp/4001/quic-v1", "/ip4/172.17.0.1/tcp/4002"];
    mappings.set_listening(listening.map(address).into());
    for public in ["/ip4/203.0.113.9/tcp/4001", "/ip4/203.0.113.9/udp/4001/quic-v1"] {
        assert_eq!(mappings.next_change().await, Forwarding::Begins(address(public)));
    }
    let expected = [("TCP 4001".into(), "120".into()), ("UDP 4001".into(), "120".into())];
    assert_eq!(*leases.lock(), expected.into());

    mappings.set_listening(vec![address(listening[0])]);
    let ended = Forwarding::Ends(address("/ip4/203.0.113.9/udp/4001/quic-v1"));
    assert_eq!(mappings.next_change().await, ended);
    assert_eq!(leases.lock().len(), 1);

    // A busy machine may need longer than a node waits.
    mappings.listening = None;
    assert!(mappings.ended.get_mut().recv().is_err());
    assert_eq!(*leases.lock(), BTreeMap::new());
}

#[tokio::test]
async fn a_router_behind_another_one_is_not_asked_for_ports() {
    let leases = Leases::default();
    let mut mappings = PortMappings::start(mock_router("192.168.0.2", leases.clone())).unwrap();
    mappings.set_listening(vec![address("/ip4/127.0.0.1/tcp/4001")]);
    assert!(mappings.forwarded.changed().await.is_err(), "the thread ends without a mapping");
    assert_eq!(*leases.lock(), BTreeMap::new());
}
