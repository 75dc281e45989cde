//! Which addresses a host may have. Whoever controls a name in DNS could otherwise reach the networks behind a node.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use ipnet::IpNet;
use reqwest::Url;

use crate::error::Error;

/// The IPv4 networks that are not part of the internet, with the lengths of their prefixes.
const SPECIAL_V4: [([u8; 4], u32); 15] = [
    ([0, 0, 0, 0], 8),
    ([10, 0, 0, 0], 8),
    ([100, 64, 0, 0], 10),
    ([127, 0, 0, 0], 8),
    // Azure's platform services.
    ([168, 63, 129, 16], 32),
    ([169, 254, 0, 0], 16),
    ([172, 16, 0, 0], 12),
    ([192, 0, 0, 0], 24),
    ([192, 0, 2, 0], 24),
    ([192, 88, 99, 0], 24),
    ([192, 168, 0, 0], 16),
    ([198, 18, 0, 0], 15),
    ([198, 51, 100, 0], 24),
    ([203, 0, 113, 0], 24),
    ([224, 0, 0, 0], 3),
];

/// Refuses addresses that are not public, except for those that the operator has named for a host.
#[derive(Debug, Clone, Default)]
pub struct Guard {
    private: BTreeMap<String, Vec<IpNet>>,
}

impl Guard {
    /// Lets a host have addresses in a network such as `10.0.0.0/8`, or a single address.
    ///
    /// # Errors
    ///
    /// The host or the network is invalid.
    pub fn allow(&mut self, host: &str, network: &str) -> Result<(), String> {
        let url = Url::parse(&format!("http://{host}/")).ok();
        let name = url.as_ref().and_then(Url::host_str);
        let Some(name) = name.filter(|name| name.eq_ignore_ascii_case(host) && !name.contains('*')) else {
            return Err(format!(
                "expected a host without scheme, port or *, such as wiki.internal or [::1]; found {host:?}"
            ));
        };
        let parsed = network.parse::<IpNet>().or_else(|_| network.parse::<IpAddr>().map(IpNet::from));
        let parsed =
            parsed.map_err(|_| format!("expected a network such as 10.0.0.0/8; found {network:?}"))?;
        self.private.entry(name.to_owned()).or_default().push(parsed);
        Ok(())
    }

    /// Looks a host up, and returns those of its addresses that a connection may use.
    pub(crate) async fn resolve(
        &self,
        host: &str,
        lookup: impl Future<Output = io::Result<Vec<IpAddr>>>,
    ) -> Result<Vec<IpAddr>, Box<dyn std::error::Error + Send + Sync>> {
        let mut addresses = lookup.await?;
        let first = *addresses.first().ok_or("the host has no address")?;
        addresses.retain(|address| self.permits(host, *address));
        if addresses.is_empty() { Err(refusal(host, first).into()) } else { Ok(addresses) }
    }

    /// Checks a URL whose host is an address, because that is never looked up.
    pub(crate) fn check_literal(&self, url: &Url) -> Result<(), Error> {
        let host = url.host_str().unwrap_or_default();
        match host.trim_matches(['[', ']']).parse() {
            Ok(address) if !self.permits(host, address) => Err(refusal(host, address)),
            _ => Ok(()),
        }
    }

    fn permits(&self, host: &str, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let is_public = match address {
            IpAddr::V4(address) => is_public_v4(address),
            IpAddr::V6(address) => is_public_v6(address),
        };
        is_public || self.private.get(host).into_iter().flatten().any(|network| network.contains(&address))
    }
}

fn refusal(host: &str, address: IpAddr) -> Error {
    let message =
        format!("{host} has the address {address}, which is not public; [tools.private] can allow it");
    Error::permanent("address_refused", message)
}

fn is_public_v4(address: Ipv4Addr) -> bool {
    let is_in = |&(network, length): &([u8; 4], u32)| {
        (address.to_bits() ^ u32::from_be_bytes(network)).leading_zeros() >= length
    };
    !SPECIAL_V4.iter().any(is_in)
}

fn is_public_v6(address: Ipv6Addr) -> bool {
    match address.segments() {
        // In a network with only IPv6, NAT64 is the way to all IPv4 hosts.
        [0x64, 0xff9b, 0, 0, 0, 0, high, low] => {
            is_public_v4(Ipv4Addr::from_bits((u32::from(high) << 16) | u32::from(low)))
        }
        // Teredo and other protocols, documentation, and 6to4.
        [0x2001, 0..0x200 | 0xdb8, ..] | [0x2002, ..] | [0x3fff, 0..0x1000, ..] => false,
        [first, ..] => (0x2000..0x4000).contains(&first),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Resolves a host to these addresses. Nothing is looked up, and nothing is connected to.
    async fn resolve(guard: &Guard, host: &str, addresses: &str) -> Result<Vec<String>, &'static str> {
        let addresses = addresses.split_whitespace().map(|address| address.parse().unwrap()).collect();
        match guard.resolve(host, std::future::ready(Ok(addresses))).await {
            Ok(addresses) => Ok(addresses.iter().map(ToString::to_string).collect()),
            Err(error) => Err(error.downcast_ref::<Error>().map_or("other", |error| error.code)),
        }
    }

    #[tokio::test]
    async fn only_public_addresses_pass_the_guard() {
        let guard = Guard::default();
        let refused = "0.0.0.0 10.1.2.3 100.64.0.1 100.127.255.255 127.0.0.1 127.255.0.1 168.63.129.16 169.254.7.7 \
                       172.16.0.0 172.31.255.255 192.0.0.8 192.168.1.1 198.19.0.1 224.0.0.1 255.255.255.255 \
                       :: ::1 ::10.0.0.1 ::ffff:127.0.0.1 ::ffff:169.254.7.7 64:ff9b::10.0.0.1 64:ff9b:1::1 \
                       2002:7f00:1:: 2001::1 2001:db8::1 3fff::1 fc00::1 fd00::7 fe80::1 fec0::1 ff02::1";
        for address in refused.split_whitespace() {
            assert_eq!(resolve(&guard, "h.example", address).await, Err("address_refused"), "{address}");
        }
        let public = "9.255.255.255 11.0.0.0 100.63.255.255 100.128.0.0 172.15.255.255 172.32.0.0 223.1.1.1 \
                      ::ffff:11.0.0.1 64:ff9b::11.0.0.1 2001:200::1 2a00::1";
        assert_eq!(resolve(&guard, "h.example", public).await.unwrap().len(), 11);
        assert_eq!(resolve(&guard, "h.example", "10.0.0.1 11.0.0.1 ::1").await.unwrap(), ["11.0.0.1"]);
        assert_eq!(resolve(&guard, "h.example", "").await, Err("other"));
    }

    #[tokio::test]
    async fn a_private_network_is_allowed_only_for_its_host() {
        let mut guard = Guard::default();
        guard.allow("Wiki.internal", "10.1.0.0/16").unwrap();
        assert_eq!(resolve(&guard, "wiki.internal", "10.2.0.1 10.1.0.1").await.unwrap(), ["10.1.0.1"]);
        assert_eq!(resolve(&guard, "h.example", "10.1.0.1").await, Err("address_refused"));
        for (host, network) in [("h:81", "10.0.0.1"), ("*.internal", "10.0.0.1"), ("h", "10.0.0.0/33")] {
            guard.allow(host, network).unwrap_err();
        }
    }

    #[test]
    fn addresses_in_urls_are_checked_in_every_spelling() {
        let mut guard = Guard::default();
        guard.allow("[fd00::7]", "fd00::7").unwrap();
        let passes = |host: &str| guard.check_literal(&format!("http://{host}/").parse().unwrap()).is_ok();
        for host in
            ["127.0.0.1", "127.1", "2130706433", "0x7f.0.0.1", "0177.0.0.1", "[::1]", "[::ffff:10.0.0.1]"]
        {
            assert!(!passes(host), "{host}");
        }
        assert!(passes("11.0.0.1") && passes("[fd00::7]") && passes("h.example"));
    }
}
