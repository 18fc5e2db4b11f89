//! A stand-in for the public IPFS network: servers of kubo, its real program, in namespaces without a route out.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::namespaces::{Network, does};
use crate::support::{Running, folder, rumormill, text, wait_until};

/// A server: bootstrap node, server of the DHT, and relay with kubo's limits.
pub(super) struct Server {
    pub(super) id: String,
    /// Its TCP address, with its peer id.
    pub(super) address: String,
    _daemon: Running,
}

/// Homes, and servers between them.
pub(super) struct Internet {
    /// A server stops when it is dropped.
    pub(super) servers: Vec<Server>,
    _names: Running,
    /// It is the only one that nodes are told of, by a name as in the public network.
    bootstrap: String,
    folder: tempfile::TempDir,
    pub(super) network: Network,
}

const NAME_SERVER: &str = "11.0.0.100";

/// Makes the repository of a server, and returns its peer id. Those of the public bootstrap nodes are of RSA keys.
fn init(repository: &Path, is_rsa: bool, bootstrap: &[String], relay: &Value) -> String {
    let key = if is_rsa { "--algorithm=rsa" } else { "--algorithm=ed25519" };
    let words = ["--repo-dir", text(repository), "init", key, "--profile=autoconf-off"];
    does("ipfs", &words).unwrap();
    let path = repository.join("config");
    let mut config: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    config["Bootstrap"] = json!(bootstrap);
    config["Routing"] = json!({"Type": "dhtserver"});
    config["Discovery"] = json!({"MDNS": {"Enabled": false}});
    config["Swarm"]["RelayService"] = relay.clone();
    config["AutoTLS"] = json!({"Enabled": false});
    // It relays only once it knows that others reach it, which few servers cannot confirm.
    config["Internal"] = json!({"Libp2pForceReachability": "public"});
    std::fs::write(path, config.to_string()).unwrap();
    config["Identity"]["PeerID"].as_str().unwrap().to_owned()
}

impl Internet {
    /// Homes `h1`, `h2`, …, each with the way in which its router chooses ports.
    pub(super) fn new(tag: &str, servers: usize, homes: &[&str]) -> Internet {
        Internet::with_relays(tag, servers, homes, &json!({}))
    }

    /// `relay` has settings that replace kubo's own.
    pub(super) fn with_relays(
        tag: &str,
        servers: usize,
        homes: &[&str],
        relay: &Value,
    ) -> Internet {
        let network = Network::new(tag, |network| {
            network.switch("inet")?;
            network.public_host("dns", NAME_SERVER)?;
            // The DHT takes only a few servers of one provider.
            (1..=servers)
                .try_for_each(|n| network.public_host(&format!("p{n}"), &format!("11.{n}.0.1")))?;
            (1..).zip(homes).try_for_each(|(n, ports)| network.home(&format!("h{n}"), n, ports))
        });
        let (folder, mut first) = (folder(), Vec::new());
        let start = |number: usize| {
            let repository = folder.path().join(format!("p{number}"));
            let id = init(&repository, number == 1, &first, relay);
            let address = format!("/ip4/11.{number}.0.1/tcp/4001/p2p/{id}");
            first.extend((number == 1).then(|| address.clone()));
            let mut command = Command::new("ipfs");
            command.args(["--repo-dir", text(&repository), "daemon"]).env("IPFS_TELEMETRY", "off");
            let daemon = network.start_any(&format!("p{number}"), &command);
            wait_until("kubo is ready", || daemon.stdout().contains("Daemon is ready"));
            Server { id, address, _daemon: daemon }
        };
        let servers = Vec::from_iter((1..=servers).map(start));
        let id = &servers[0].id;
        let mut names = Command::new("dnsmasq");
        names.args(["--no-daemon", "--no-resolv", "--no-hosts", "--conf-file=/dev/null"]).args([
            format!("--txt-record=_dnsaddr.bootstrap.example,dnsaddr=/dnsaddr/one.bootstrap.example/p2p/{id}"),
            format!("--txt-record=_dnsaddr.one.bootstrap.example,dnsaddr=/dns/one.bootstrap.example/tcp/443/wss/p2p/{id}"),
            format!("--txt-record=_dnsaddr.one.bootstrap.example,dnsaddr=/dns/one.bootstrap.example/tcp/4001/p2p/{id}"),
            format!("--txt-record=_dnsaddr.one.bootstrap.example,dnsaddr=/dns/one.bootstrap.example/udp/4001/quic-v1/p2p/{id}"),
            "--host-record=one.bootstrap.example,11.1.0.1".into(),
            "--local=/example/".into(),
        ]);
        let _names = network.start_any("dns", &names);
        _names.wait_for("started");
        std::fs::write(folder.path().join("resolv.conf"), format!("nameserver {NAME_SERVER}\n"))
            .unwrap();
        let bootstrap = format!("/dnsaddr/bootstrap.example/p2p/{id}");
        Internet { servers, _names, bootstrap, folder, network }
    }

    /// A path for a test's files.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Starts the program in a home.
    pub(super) fn start(&self, home: usize, args: &[&str]) -> Running {
        // `ip netns exec` gives it mounts of its own.
        let with_names = r#"mount --bind "$0" /etc/resolv.conf && exec "$@""#;
        let (program, mut command) = (rumormill(), Command::new("sh"));
        command
            .args(["-c", with_names, text(&self.path("resolv.conf"))])
            .arg(program.get_program())
            .args(args);
        for (name, value) in program.get_envs() {
            command.env(name, value.unwrap_or_default());
            if value.is_none() {
                command.env_remove(name);
            }
        }
        // Each home remembers its own servers.
        command.env("XDG_DATA_HOME", self.path(&format!("user-{home}")));
        command.env("RUMORMILL_BOOTSTRAP", &self.bootstrap);
        self.network.start_any(&format!("h{home}"), &command)
    }
}
