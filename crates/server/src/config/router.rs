//! Configuration of a router.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::{Path, PathBuf},
};

use consensus::{Clock as _, SystemClock};
use ids::RegionId;
use reqwest::{Url, header::HeaderValue};
use serde::{Deserialize, Serialize};

use super::{Error, Http, Log, Origins, Tls, draft::Draft, read_router_secret, variables::Environment};

/// The configuration of a router, which has a file of its own: `orchestra router --config FILE`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Router {
    /// Address that HTTP listens on. Default: `127.0.0.1:7000`.
    #[serde(default = "default_listen")]
    pub listen: SocketAddr,
    /// Name of the region that the router is in. Requests that concern no other region go there.
    pub region: String,
    /// All regions, by name. The same for all routers, except for `routers`.
    pub regions: BTreeMap<String, Region>,
    /// Name of the region that holds schedules, and also memory and locks unless the nodes have `[mesh]`. The same for
    /// all routers; set it while no lock key is held. Without it, lock keys select among `keys`, and the one of them
    /// with the lowest number holds the rest.
    pub home: Option<String>,
    /// Names of the regions that idempotency keys select unless the nodes have `[mesh]`. The same for all routers; a
    /// change moves keys. Default: those that existed when the first session started.
    pub keys: Option<Vec<String>>,
    /// HTTP URLs of the nodes of the witness, for `regions status` and `regions finalize`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub witness: Vec<String>,
    /// Hash of the file from which `orchestra up` has derived this one. `regions status` compares it.
    pub world: Option<String>,
    /// Allows listening beyond loopback although the nodes have no tokens, so that anybody who reaches the router may
    /// do everything. Default: false.
    #[serde(default)]
    pub allow_anonymous: bool,
    /// Certificate authority of the nodes, in PEM. Default: the authorities that the system trusts.
    pub ca: Option<PathBuf>,
    /// Allows listening beyond loopback without TLS. Default: false.
    #[serde(default)]
    pub insecure: bool,
    /// TLS certificates of the router.
    pub tls: Option<Tls>,
    /// Environment variable with the secret of the nodes' `auth.router_secret_env`. With it, the router vouches for
    /// the certificates of its clients, and for the time that their requests have taken. `tls.clients.ca` needs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_env: Option<String>,
    /// Limits on client connections.
    #[serde(default)]
    pub http: Http,
    /// Logging.
    #[serde(default)]
    pub log: Log,
    /// Which settings came from variables.
    #[serde(skip)]
    pub origins: Origins,
}

/// A region: sessions, and the clusters that hold them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Region {
    /// Number of the region, as in `node.region` of its nodes. The ids of its sessions contain it.
    pub number: u16,
    /// HTTP URLs of all nodes that hold the sessions of the region: those of the cluster that owns them, and of its
    /// standbys.
    pub urls: Vec<String>,
    /// URLs of routers in other places, through which this one reaches those nodes while its own link is broken. They
    /// see the requests, and need the same `secret_env`. Name no load balancer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routers: Vec<String>,
    /// Whether the region is about to be removed: it gets only the starts that name it. It can be neither `home` nor
    /// among `keys`, which must then be given. Default: false.
    #[serde(default)]
    pub closed: bool,
}

fn default_listen() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 7000))
}

impl Router {
    /// Reads and checks a configuration file.
    ///
    /// # Errors
    ///
    /// The file cannot be read, or is invalid; the error says what and where.
    pub fn load(path: &Path) -> Result<Self, Error> {
        let text =
            textfile::read_to_string(path).map_err(|source| Error::Read { path: path.to_owned(), source })?;
        let parsed: Result<Self, _> = toml::from_str(&text);
        let config = parsed.map_err(|error| Error::Parse {
            path: path.to_owned(),
            message: error.to_string().trim_end().to_owned(),
        })?;
        let mut draft = Draft::new(&text).map_err(Error::Invalid)?;
        Environment::current().apply_log(&mut draft);
        let (Self { log, .. }, origins) = draft.finish::<Self>().map_err(Error::Invalid)?;
        let config = Self { log, origins, ..config };
        config.check().map_err(Error::Invalid)?;
        Ok(config)
    }

    /// The settings with which the router starts.
    ///
    /// # Errors
    ///
    /// A region has no URL or an invalid one, or the secret is unusable.
    pub fn options(&self) -> Result<router::Options, Error> {
        let mut regions = Vec::new();
        for (name, region) in &self.regions {
            let urls = region.urls().map_err(Error::Invalid)?;
            let (number, closed) = (RegionId(region.number), region.closed);
            let routers = base_urls(&region.routers).map_err(Error::Invalid)?;
            regions.push(router::RegionOptions { name: name.clone(), number, urls, routers, closed });
        }
        Ok(router::Options {
            listen: self.listen,
            region: self.region.clone(),
            regions,
            home: self.home.clone(),
            keys: self.keys.clone(),
            witness: base_urls(&self.witness).map_err(Error::Invalid)?,
            world: self.world.clone(),
            allow_anonymous: self.allow_anonymous,
            ca: self.ca.clone(),
            tls: self.tls.as_ref().map(|tls| (tls.files(), tls.options())),
            secret: self.secret().map_err(|error| Error::Invalid(format!("secret_env: {error}")))?,
            key: self
                .key()
                .and_then(|key| key.map(sensitive).transpose())
                .map_err(|error| Error::Invalid(format!("the key of the router: {error}")))?,
            hosts: self.http.hosts.clone(),
            limits: self.http.limits(),
            proxies: self.http.proxies(),
            cors: self.http.allowed_pages(),
            clock: || SystemClock.wall(),
            serve_mcp_batch: gateway::http::serve_mcp_batch,
        })
    }

    fn secret(&self) -> Result<Option<HeaderValue>, String> {
        self.secret_env.as_deref().map(|variable| sensitive(read_router_secret(variable)?)).transpose()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        if !self.listen.ip().is_loopback() && self.tls.is_none() && !self.insecure {
            return Err(format!(
                "listen = {} is not loopback: configure [tls] or, for plaintext, insecure = true",
                self.listen
            ));
        }
        if !self.regions.contains_key(&self.region) {
            let known: Vec<&str> = self.regions.keys().map(String::as_str).collect();
            return Err(format!("region: expected one of {}, found {:?}", known.join(", "), self.region));
        }
        let mut numbers = BTreeSet::new();
        for (name, region) in &self.regions {
            check_name(name).map_err(|error| format!("regions: {error}"))?;
            if !numbers.insert(region.number) {
                return Err(format!("regions.{name}.number: another region has {} too", region.number));
            }
            region.urls().map_err(|error| format!("regions.{name}.urls: {error}"))?;
            base_urls(&region.routers).map_err(|error| format!("regions.{name}.routers: {error}"))?;
        }
        let is_closed = self.regions.iter().map(|(name, region)| (name.as_str(), region.closed)).collect();
        check_home_and_keys(&is_closed, self.home.as_deref(), self.keys.as_deref())?;
        base_urls(&self.witness).map_err(|error| format!("witness: {error}"))?;
        self.tls.as_ref().map_or(Ok(()), Tls::check_for_router)?;
        if self.tls.as_ref().is_some_and(Tls::verifies_clients) && self.secret_env.is_none() {
            return Err(
                "to pass client certificates on, a router needs both tls.clients.ca and secret_env".into()
            );
        }
        self.http.check()?;
        self.log.check()
    }
}

impl Region {
    /// Base URLs of the nodes, each with a slash at the end.
    fn urls(&self) -> Result<Vec<Url>, String> {
        if self.urls.is_empty() {
            return Err("expected the HTTP URL of at least one node".into());
        }
        base_urls(&self.urls)
    }
}

fn sensitive(secret: String) -> Result<HeaderValue, String> {
    let mut value = HeaderValue::try_from(secret).map_err(|error| error.to_string())?;
    value.set_sensitive(true);
    Ok(value)
}

fn base_urls(urls: &[String]) -> Result<Vec<Url>, String> {
    let parse = |url: &String| {
        let mut parsed = Url::parse(url).ok().filter(|parsed| matches!(parsed.scheme(), "http" | "https"));
        if let Some(url) = parsed.as_mut().filter(|url| !url.path().ends_with('/')) {
            url.set_path(&format!("{}/", url.path()));
        }
        parsed.ok_or_else(|| format!("expected a URL such as https://eu-1.example.com:7100, found {url:?}"))
    };
    urls.iter().map(parse).collect()
}

/// Checks that a name can be sent in a header, and be part of the name of a file.
pub(super) fn check_name(name: &str) -> Result<(), String> {
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if name.is_empty() || name.len() > 64 || !name.bytes().all(is_name) {
        return Err(format!("expected 1 to 64 letters, digits, - _ or .; found {name:?}"));
    }
    Ok(())
}

/// Checks that `home` and `keys` name regions that are open. `is_closed` has all regions.
pub(super) fn check_home_and_keys(
    is_closed: &BTreeMap<&str, bool>,
    home: Option<&str>,
    keys: Option<&[String]>,
) -> Result<(), String> {
    let check_open = |setting: &str, name: &str| match is_closed.get(name) {
        Some(false) => Ok(()),
        Some(true) => Err(format!("{setting}: {name} is closed; name only regions that are open")),
        None => {
            let known: Vec<&str> = is_closed.keys().copied().collect();
            Err(format!("{setting}: expected one of {}, found {name:?}", known.join(", ")))
        }
    };
    home.map_or(Ok(()), |home| check_open("home", home))?;
    let Some(keys) = keys else {
        return match is_closed.iter().find(|(_, is_closed)| **is_closed) {
            Some((name, _)) => {
                Err(format!("keys: {name} is closed, so list the regions that idempotency keys select"))
            }
            None => Ok(()),
        };
    };
    if keys.is_empty() {
        return Err("keys: expected at least one region".into());
    }
    for (index, name) in keys.iter().enumerate() {
        check_open("keys", name)?;
        if keys[..index].contains(name) {
            return Err(format!("keys: {name} is listed twice"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_are_named() {
        let check = |text: &str| {
            let config: Result<Router, _> = toml::from_str(text);
            config.map_err(|error| error.to_string()).and_then(|config| config.check())
        };
        let eu = "[regions.eu]\nnumber = 1\nurls = [\"http://a:7100\"]\n";
        assert_eq!(check(&format!("region = \"eu\"\n{eu}")), Ok(()));
        let other = |name: &str, number: u16, url: &str| {
            format!("region = \"eu\"\n{eu}[regions.{name}]\nnumber = {number}\nurls = [{url:?}]\n")
        };
        let closed = |more: &str| format!("{more}\n{}closed = true", other("us", 2, "http://b"));
        assert_eq!(check(&closed("home = 'eu'\nkeys = ['eu']\nwitness = ['http://w']")), Ok(()));
        for (text, expected) in [
            (closed(""), "keys: us is closed, so list"),
            (closed("keys = []"), "keys: expected at least one"),
            (closed("keys = ['eu', 'us']"), "keys: us is closed"),
            (closed("keys = ['eu', 'eu']"), "keys: eu is listed twice"),
            (closed("home = 'us'"), "home: us is closed"),
            (closed("home = 'ap'"), "home: expected one of eu, us, found \"ap\""),
            (closed("keys = ['eu']\nwitness = ['w:7050']"), "witness: expected a URL"),
            (format!("region = \"asia\"\n{eu}"), "region: expected one of eu, found \"asia\""),
            (format!("region = \"eu\"\nlisten = \"0.0.0.0:1\"\n{eu}"), "listen = 0.0.0.0:1 is not loopback"),
            (other("us", 1, "http://b"), "regions.us.number: another region has 1 too"),
            (other("us", 2, "b:7100"), "regions.us.urls: expected a URL"),
            (other("\"u s\"", 2, "http://b"), "regions: expected 1 to 64 letters"),
            (format!("region = \"eu\"\nport = 1\n{eu}"), "unknown field `port`"),
        ] {
            let error = check(&text).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
