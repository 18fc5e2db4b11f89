//! Hosts for tests: network namespaces with switches, cables and routers between them.
//!
//! They need permission to create namespaces (root and `ip`), and `nft` for routers and firewalls.
//! No namespace has a route out, so no packet leaves them, although some addresses look public.

use std::process::{Command, Output, Stdio};

use serde_json::Value;

use crate::support::{Running, rumormill};

/// Runs a program. Returns its output, or an error if it fails.
pub(super) fn does(program: &str, args: &[&str]) -> Result<String, String> {
    let say = |problem: String| format!("{program} {}: {problem}", args.join(" "));
    let Output { status, stdout, stderr } =
        Command::new(program).args(args).output().map_err(|error| say(error.to_string()))?;
    match status.success() {
        true => Ok(String::from_utf8_lossy(&stdout).into_owned()),
        false => Err(say(String::from_utf8_lossy(&stderr).trim().to_owned())),
    }
}

pub(super) fn ip(line: &str) -> Result<String, String> {
    does("ip", &line.split_whitespace().collect::<Vec<_>>())
}

/// Hosts and switches. Each is a network namespace.
pub(crate) struct Network {
    /// The prefix of all names.
    tag: String,
    names: Vec<String>,
}

impl Network {
    /// Builds a network.
    pub(crate) fn new(tag: &str, build: impl Fn(&mut Network) -> Result<(), String>) -> Network {
        let tag = format!("rm{}{tag}", std::process::id());
        let mut network = Network { tag, names: Vec::new() };
        build(&mut network).expect("this test needs root, and the packages iproute2 and nftables");
        network
    }

    pub(crate) fn namespace(&self, name: &str) -> String {
        format!("{}{name}", self.tag)
    }

    pub(super) fn host(&mut self, name: &str) -> Result<(), String> {
        ip(&format!("netns add {}", self.namespace(name)))?;
        self.names.push(name.to_owned());
        ip(&format!("-n {} link set lo up", self.namespace(name)))?;
        Ok(())
    }

    pub(super) fn switch(&mut self, name: &str) -> Result<(), String> {
        self.host(name)?;
        ip(&format!("-n {} link add br0 type bridge mcast_snooping 0", self.namespace(name)))?;
        ip(&format!("-n {} link set br0 up", self.namespace(name)))?;
        Ok(())
    }

    /// Connects an interface of a host to a switch. The addresses may be empty.
    pub(super) fn plug(
        &self,
        host: &str,
        interface: &str,
        switch: &str,
        address: &str,
    ) -> Result<(), String> {
        let (namespace, switch, port) =
            (self.namespace(host), self.namespace(switch), format!("{host}-{interface}"));
        ip(&format!(
            "-n {switch} link add {port} type veth peer name {interface} netns {namespace}"
        ))?;
        ip(&format!("-n {switch} link set {port} master br0 up"))?;
        if address.contains(':') {
            ip(&format!("-n {namespace} addr add {address} dev {interface} nodad"))?;
        } else if !address.is_empty() {
            ip(&format!("-n {namespace} addr add {address} dev {interface}"))?;
        }
        ip(&format!("-n {namespace} link set {interface} up"))?;
        Ok(())
    }

    /// Hosts `h0`, `h1`, … at two switches with a cable between them; the first `left` of them at the first switch.
    pub(crate) fn two_switches(&mut self, hosts: usize, left: usize) -> Result<(), String> {
        self.switch("left")?;
        self.switch("right")?;
        self.plug("left", "cable", "right", "")?;
        ip(&format!("-n {} link set cable master br0", self.namespace("left")))?;
        for index in 0..hosts {
            let (host, switch) = (format!("h{index}"), if index < left { "left" } else { "right" });
            self.host(&host)?;
            self.plug(&host, "eth0", switch, &format!("10.77.0.{}/24", index + 1))?;
            ip(&format!("-n {} route add 224.0.0.0/4 dev eth0", self.namespace(&host)))?;
        }
        Ok(())
    }

    /// Disconnects the cable between the switches, or connects it again.
    pub(super) fn cable(&self, state: &str) {
        ip(&format!("-n {} link set cable {state}", self.namespace("left"))).unwrap();
    }

    /// Sets rules for packets on a host.
    pub(super) fn rules(&self, host: &str, rules: &str) -> Result<(), String> {
        does("ip", &["netns", "exec", &self.namespace(host), "nft", rules]).map(|_| ())
    }

    /// A home with one host, behind a router that lets nothing in. `ports` says how the router chooses ports.
    pub(super) fn home(&mut self, host: &str, number: u8, ports: &str) -> Result<(), String> {
        let (router, lan) = (format!("{host}r"), format!("{host}l"));
        self.host(&router)?;
        self.switch(&lan)?;
        self.host(host)?;
        self.plug(&router, "wan", "inet", &format!("11.0.0.{number}/8"))?;
        self.plug(&router, "lan", &lan, "192.168.1.1/24")?;
        self.plug(host, "eth0", &lan, &format!("192.168.1.{}/24", 100 + number))?;
        ip(&format!("-n {} route add default via 192.168.1.1", self.namespace(host)))?;
        let forward = ["sysctl", "-qw", "net.ipv4.ip_forward=1"];
        does("ip", &[&["netns", "exec", &self.namespace(&router)][..], &forward].concat())?;
        self.rules(
            &router,
            &format!(
                "add table ip home; \
                 add chain ip home out {{ type nat hook postrouting priority 100; }}; \
                 add rule ip home out oifname wan meta l4proto {{ tcp, udp }} masquerade {ports}; \
                 add chain ip home through {{ type filter hook forward priority 0; policy drop; }}; \
                 add rule ip home through ct state established,related accept; \
                 add rule ip home through iifname lan accept; \
                 add chain ip home self {{ type filter hook input priority 0; }}; \
                 add rule ip home self iifname wan ct state established,related accept; \
                 add rule ip home self iifname wan drop"
            ),
        )
    }

    /// A host at the switch `inet`, which all homes reach.
    pub(super) fn public_host(&mut self, host: &str, address: &str) -> Result<(), String> {
        self.host(host)?;
        self.plug(host, "eth0", "inet", &format!("{address}/8"))
    }

    /// Two homes, `a` and `b`, and a public host `p`.
    pub(super) fn homes(&mut self, ports: &str) -> Result<(), String> {
        self.switch("inet")?;
        self.public_host("p", "11.0.0.100")?;
        self.home("a", 1, ports)?;
        self.home("b", 2, ports)
    }

    /// Starts the program on a host.
    pub(super) fn start(&self, host: &str, args: &[&str]) -> Running {
        self.start_any(host, rumormill().args(args))
    }

    /// Starts a command on a host.
    pub(super) fn start_any(&self, host: &str, program: &Command) -> Running {
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &self.namespace(host)])
            .arg(program.get_program())
            .args(program.get_args());
        for (name, value) in program.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        Running::start(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()))
    }

    /// Starts a node on a host, without addresses of other nodes.
    pub(super) fn node(&self, host: &str, args: &[&str]) -> Running {
        let common = ["node", "--json", "--log", "debug", "--timeout", "170"];
        self.start(host, &[&common[..], args].concat())
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for name in &self.names {
            let _ = ip(&format!("netns del {}", self.namespace(name)));
        }
    }
}

pub(super) fn all_identical(nodes: Vec<Running>) {
    let mut first: Option<Value> = None;
    for node in nodes {
        let ended = node.end();
        assert_eq!(ended.code, 0, "{}\n{}", ended.stdout, ended.stderr);
        assert!(!ended.stderr.contains("contradicting"), "{}", ended.stderr);
        let line = ended.last_json();
        let first = first.get_or_insert_with(|| line.clone());
        for same in ["digest", "state_hash", "round"] {
            assert_eq!(line[same], first[same], "{same}:\n{line}\n{first}");
        }
    }
}
