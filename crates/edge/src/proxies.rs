//! Load balancers that are trusted to name their clients in `X-Forwarded-For`.

use std::{net::IpAddr, sync::Arc};

use axum::http::HeaderMap;
use ipnet::IpNet;

pub(crate) const FORWARDED_FOR: &str = "x-forwarded-for";

/// The addresses of trusted proxies. By default there are none.
#[derive(Debug, Clone, Default)]
pub struct Proxies(Arc<[IpNet]>);

impl Proxies {
    /// Parses addresses and networks.
    ///
    /// # Errors
    ///
    /// An entry is neither.
    pub fn parse(entries: &[String]) -> Result<Self, String> {
        let network = |entry: &String| {
            let address = |_| entry.parse::<IpAddr>().map(|address| IpNet::from(address.to_canonical()));
            let parsed = entry.parse::<IpNet>().or_else(address);
            parsed
                .map_err(|_| format!("expected an address or a network such as 10.0.0.0/24, found {entry:?}"))
        };
        let networks = entries.iter().map(network).collect::<Result<Vec<IpNet>, String>>()?;
        Ok(Self(networks.into()))
    }

    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(&address.to_canonical()))
    }

    /// The client of a request that has arrived from `peer`.
    ///
    /// Each proxy appends the address that it sees. So the header is read from its end, up to the first address that
    /// is not a trusted proxy. Whatever precedes that one may be made up.
    #[must_use]
    pub fn client(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        if !self.contains(peer) {
            return peer;
        }
        let lines = headers.get_all(FORWARDED_FOR).into_iter().rev();
        let mut client = peer;
        for entry in lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b',')) {
            let Ok(address) = String::from_utf8_lossy(entry).trim().parse::<IpAddr>() else { break };
            client = address.to_canonical();
            if !self.contains(client) {
                break;
            }
        }
        client
    }
}

#[cfg(test)]
mod tests {
    use axum::{
        body::Body,
        extract::{ConnectInfo, Request},
    };

    use super::*;
    use crate::{Endpoints, origin::Edge};

    #[test]
    fn a_forwarded_request_names_its_client_whatever_that_claims() {
        let edge = Edge::new(&[], "").behind(Proxies::parse(&["10.0.0.5".into()]).unwrap());
        for (peer, client) in [("192.0.2.1:80", "192.0.2.1"), ("10.0.0.5:80", "198.51.100.7")] {
            let mut request = Request::new(Body::empty());
            request.headers_mut().insert(FORWARDED_FOR, "198.51.100.7".parse().unwrap());
            request
                .extensions_mut()
                .insert(ConnectInfo(Endpoints { client: peer.parse().unwrap(), local: None }));
            assert_eq!(edge.name_client(request).headers()[FORWARDED_FOR], client);
        }
    }

    #[test]
    fn only_trusted_proxies_name_their_clients() {
        let proxies = Proxies::parse(&["10.0.0.0/24".into(), "fd00::1".into()]).unwrap();
        for (peer, lines, client) in [
            ("10.0.0.5", &["192.0.2.1"][..], "192.0.2.1"),
            ("::ffff:10.0.0.5", &["192.0.2.1"][..], "192.0.2.1"),
            ("fd00::1", &["198.51.100.7, 192.0.2.1, 10.0.0.6"][..], "192.0.2.1"),
            ("10.0.0.5", &["198.51.100.7", "192.0.2.1"][..], "192.0.2.1"),
            ("10.0.0.5", &["192.0.2.1, unknown"][..], "10.0.0.5"),
            ("10.0.0.5", &[][..], "10.0.0.5"),
            ("10.0.1.5", &["192.0.2.1"][..], "10.0.1.5"),
        ] {
            let mut headers = HeaderMap::new();
            for line in lines {
                headers.append("x-forwarded-for", line.parse().unwrap());
            }
            assert_eq!(
                proxies.client(peer.parse().unwrap(), &headers).to_string(),
                client,
                "{peer} {lines:?}"
            );
        }
        assert!(Proxies::parse(&["balancer".into()]).unwrap_err().contains("found \"balancer\""));
    }
}
