//! Recognizes the addresses of VPNs that connect friends' machines, such as Tailscale.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The interfaces of such VPNs begin with these names. Those of VPNs that only lead to the internet have others.
const NAMES: [&str; 6] = ["tailscale", "zt", "zerotier", "nebula", "ham", "wg"];

/// The names of any tunnel. With an address of Tailscale's range, it is such a VPN, as on macOS and with NetBird.
const TUNNELS: [&str; 4] = ["utun", "tun", "wt", "nordlynx"];

/// Time after which the machine's interfaces are read again.
const FRESH: Duration = Duration::from_secs(1);

/// This machine's interfaces with their addresses, and when they were read.
type Interfaces = (Instant, Vec<(IpAddr, String)>);
static INTERFACES: Mutex<Option<Interfaces>> = Mutex::new(None);

/// Whether an address of this machine, or of another one, is in such a VPN.
pub(super) fn is_vpn(ip: IpAddr) -> bool {
    let mut known = INTERFACES.lock();
    known.take_if(|(read, _)| read.elapsed() > FRESH);
    let (_, interfaces) = known.get_or_insert_with(|| {
        let all = if_addrs::get_if_addrs().unwrap_or_default().into_iter();
        (Instant::now(), all.map(|own| (own.ip(), own.name.to_lowercase())).collect())
    });
    is_vpn_on(ip, interfaces.iter().find(|(own, _)| *own == ip).map(|(_, name)| &**name))
}

/// `interface` is the one of this machine that has the address.
fn is_vpn_on(ip: IpAddr, interface: Option<&str>) -> bool {
    // Providers use Tailscale's IPv4 range for their customers, too.
    let is_in_range = match ip {
        IpAddr::V4(ip) => matches!(ip.octets(), [100, 64..128, ..]),
        IpAddr::V6(ip) => ip.segments().starts_with(&[0xfd7a, 0x115c, 0xa1e0]),
    };
    let Some(interface) = interface else { return is_in_range };
    let is_among = |names: &[&str]| names.iter().any(|name| interface.starts_with(name));
    (is_among(&NAMES) && !interface.contains("mullvad")) || (is_in_range && is_among(&TUNNELS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_vpn_among_friends_counts() {
        for (ip, interface, counts) in [
            ("100.101.2.3", Some("tailscale0"), true),
            ("100.101.2.3", Some("utun4"), true),
            ("fd7a:115c:a1e0::1", None, true),
            ("10.147.17.5", Some("ztabcdef12"), true),
            ("100.101.2.3", Some("wwan0"), false),
            ("10.8.0.2", Some("tun0"), false),
            ("10.64.0.2", Some("wg0-mullvad"), false),
            ("100.128.0.1", None, false),
        ] {
            assert_eq!(is_vpn_on(ip.parse().unwrap(), interface), counts, "{ip} {interface:?}");
        }
    }
}
