//! Where Redis is, as a URL.

use std::{fmt, path::PathBuf, str::FromStr};

use percent_encoding::percent_decode_str;

const SERVER_PORT: u16 = 6379;
const SENTINEL_PORT: u16 = 26379;

/// Where Redis is. Parsed from one of these URLs:
///
/// - `redis://host[:port][/database]`: a server
/// - `redis+sentinel://host[:port],…/master[/database]`: the server that these Sentinels name as the master
/// - `redis+cluster://host[:port],…`: a cluster, of which these are some servers
/// - `redis+unix:///path`: a server on this machine
///
/// `rediss` instead of `redis` means TLS. `user:password@` or `:password@` may precede the hosts, with reserved
/// characters percent-encoded.
#[derive(Clone, PartialEq, Eq)]
pub struct Location {
    pub(crate) servers: Servers,
    pub(crate) tls: bool,
    pub(crate) user: String,
    pub(crate) password: String,
    pub(crate) database: u16,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Servers {
    Single(String, u16),
    Socket(PathBuf),
    Sentinels { hosts: Vec<(String, u16)>, master: String },
    Cluster(Vec<(String, u16)>),
}

/// What is wrong with a URL. The message does not repeat the URL, which may contain a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct LocationError(String);

const SCHEMES: &str = "expected redis://host:port, redis+sentinel://host:port,host:port/master, \
                       redis+cluster://host:port,host:port or redis+unix:///path (rediss for TLS)";

impl Location {
    /// Whether connections are encrypted.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        self.tls
    }

    /// The password; empty for none.
    #[must_use]
    pub fn password(&self) -> &str {
        &self.password
    }

    pub(crate) fn has_credentials(&self) -> bool {
        !self.user.is_empty() || !self.password.is_empty()
    }
}

impl FromStr for Location {
    type Err = LocationError;

    fn from_str(url: &str) -> Result<Self, LocationError> {
        let error = |message: &str| Err(LocationError(message.to_owned()));
        let Some((scheme, rest)) = url.split_once("://") else { return error(SCHEMES) };
        let (protocol, kind) = scheme.split_once('+').unwrap_or((scheme, ""));
        let tls = match protocol {
            "redis" => false,
            "rediss" => true,
            _ => return error(SCHEMES),
        };
        if rest.contains('?') {
            return error("a Redis URL has no parameters; the database comes at its end: redis://host/3");
        }
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        if path.contains('@') && kind != "unix" {
            // Otherwise, a part of the password would be taken for the host, and printed.
            return error("a user or password in a URL needs `/` written as %2F");
        }
        let (credentials, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, password) = match credentials.split_once(':') {
            Some((user, password)) => (decode(user)?, decode(password)?),
            None if credentials.is_empty() => Default::default(),
            None => return error("expected user:password@ or :password@ before the host"),
        };
        let path = path.strip_prefix('/').unwrap_or(path);
        let (servers, database) = match kind {
            "" => {
                let mut hosts = parse_hosts(hosts, SERVER_PORT)?;
                let Some((host, port)) = hosts.pop().filter(|_| hosts.is_empty()) else {
                    return error(
                        "redis:// takes one host; use redis+sentinel:// or redis+cluster:// for several",
                    );
                };
                (Servers::Single(host, port), path)
            }
            "sentinel" => {
                let (master, database) = path.split_once('/').unwrap_or((path, ""));
                if master.is_empty() {
                    return error(
                        "redis+sentinel:// needs the name of the master: redis+sentinel://host:port/master",
                    );
                }
                let (hosts, master) = (parse_hosts(hosts, SENTINEL_PORT)?, decode(master)?);
                (Servers::Sentinels { hosts, master }, database)
            }
            "cluster" if path.is_empty() => (Servers::Cluster(parse_hosts(hosts, SERVER_PORT)?), ""),
            "cluster" => return error("a Redis cluster has no database but 0: leave out the path"),
            "unix" if hosts.is_empty() && !path.is_empty() && !tls => {
                (Servers::Socket(format!("/{}", decode(path)?).into()), "")
            }
            _ => return error(SCHEMES),
        };
        let Ok(database) = (if database.is_empty() { Ok(0) } else { database.parse() }) else {
            return Err(LocationError(format!("expected the number of a database, found {database:?}")));
        };
        Ok(Self { servers, tls, user, password, database })
    }
}

fn decode(text: &str) -> Result<String, LocationError> {
    let decoded = percent_decode_str(text).decode_utf8();
    let decoded = decoded.map_err(|_| LocationError("a percent-encoded text is not UTF-8".into()))?;
    Ok(decoded.into_owned())
}

fn parse_hosts(hosts: &str, default_port: u16) -> Result<Vec<(String, u16)>, LocationError> {
    let parse = |host: &str| {
        let (name, port) = match host.rsplit_once(':') {
            // An IPv6 address without a port.
            Some((_, rest)) if rest.ends_with(']') => (host, None),
            Some((name, port)) => (name, Some(port)),
            None => (host, None),
        };
        let port = port.map_or(Some(default_port), |port| port.parse().ok().filter(|port| *port != 0));
        let name = match name.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
            Some(address) => address,
            // An IPv6 address needs brackets.
            None if name.contains(':') => "",
            None => name,
        };
        let valid = port.filter(|_| !name.is_empty()).map(|port| (name.to_owned(), port));
        valid.ok_or_else(|| LocationError(format!("expected host:port, found {host:?}")))
    };
    hosts.split(',').map(parse).collect()
}

impl fmt::Debug for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Location").field("servers", &self.servers).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Result<Location, String> {
        url.parse().map_err(|error: LocationError| error.to_string())
    }

    #[test]
    fn servers_sentinels_clusters_and_sockets_are_told_apart() {
        let host = |name: &str, port| (name.to_owned(), port);
        let single = |name: &str, port| Servers::Single(name.into(), port);
        let two = vec![host("a", 1), host("b", 26379)];
        for (url, servers, database) in [
            ("redis://cache", single("cache", 6379), 0),
            ("rediss://cache:7000/3", single("cache", 7000), 3),
            ("redis://[::1]:7000", single("::1", 7000), 0),
            ("redis://[::1]/", single("::1", 6379), 0),
            ("redis+unix:///run/redis.sock", Servers::Socket("/run/redis.sock".into()), 0),
            ("redis+cluster://a:1,b:2", Servers::Cluster(vec![host("a", 1), host("b", 2)]), 0),
            ("redis+sentinel://a:1,b/main/2", Servers::Sentinels { hosts: two, master: "main".into() }, 2),
        ] {
            let location = parse(url).unwrap();
            assert_eq!((location.servers, location.database), (servers, database), "{url}");
            assert_eq!(location.tls, url.starts_with("rediss"), "{url}");
        }
    }

    #[test]
    fn passwords_are_decoded_and_not_printed() {
        let location = parse("redis://app:canary%40%2F@cache:1").unwrap();
        assert_eq!((location.user.as_str(), location.password()), ("app", "canary@/"));
        assert!(!format!("{location:?}").contains("canary"));
        assert_eq!(parse("redis://:secret@cache").unwrap().password(), "secret");
    }

    #[test]
    fn invalid_urls_are_refused_without_repeating_a_password() {
        for (url, expected) in [
            ("cache:6379", "expected redis://"),
            ("http://cache", "expected redis://"),
            ("redis+unix://host/path", "expected redis://"),
            ("redis://:canary@cache?db=3", "redis://host/3"),
            ("redis://:cana/ry@cache", "%2F"),
            ("redis://canary@cache", "user:password@"),
            ("redis://:canary@a,b", "redis+sentinel://"),
            ("redis://:canary@cache:port", "found \"cache:port\""),
            ("redis://:canary@", "expected host:port"),
            ("redis://::1", "expected host:port"),
            ("redis://cache/first", "found \"first\""),
            ("redis+sentinel://:canary@a", "name of the master"),
            ("redis+cluster://a/1", "leave out the path"),
        ] {
            let error = parse(url).unwrap_err();
            assert!(error.contains(expected) && !error.contains("cana"), "{url}: {error}");
        }
    }
}
