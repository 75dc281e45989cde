//! Reads the keys of another program, for an import.

use std::collections::{BTreeMap, BTreeSet};

use redis::{FromRedisValue, Pipeline};

use crate::{
    Options,
    connect::{Wire, connect, within},
    sentinel::Discovery,
};

/// Number of keys that one command examines.
const PAGE: isize = 1_000;

/// A connection that only reads. Errors are texts for an operator.
pub struct Foreign {
    wire: Wire,
    options: Options,
}

impl Foreign {
    /// Connects to a server, or to the master that Sentinels name.
    ///
    /// # Errors
    ///
    /// It cannot be reached, or it is a cluster, whose keys one connection cannot list.
    pub async fn connect(options: Options) -> Result<Self, String> {
        let wire = tokio::time::timeout(options.timeout, connect(&options, &mut Discovery::default())).await;
        match wire.map_err(|_| "no response".to_owned())?.map_err(|failure| failure.to_string())? {
            Wire::Cluster(_) => Err("expected one server, not a cluster".to_owned()),
            wire @ Wire::Server(_) => Ok(Self { wire, options }),
        }
    }

    async fn run<T: FromRedisValue>(&mut self, command: &Pipeline) -> Result<T, String> {
        let response = within(self.options.timeout, self.wire.run::<(T,)>(command)).await;
        response.map(|(value,)| value).map_err(|failure| failure.to_string())
    }

    /// The keys of the lists that begin with this text.
    ///
    /// # Errors
    ///
    /// Redis has failed.
    pub async fn lists(&mut self, prefix: &str) -> Result<BTreeSet<String>, String> {
        let escaped: String = prefix.chars().flat_map(|char| ['\\', char]).collect();
        let (mut cursor, mut keys) = (0_u64, BTreeSet::new());
        loop {
            let mut scan = redis::pipe();
            scan.cmd("SCAN").arg(cursor).arg("MATCH").arg(format!("{escaped}*")).arg("COUNT").arg(PAGE);
            let page: Vec<String>;
            (cursor, page) = self.run(scan.arg("TYPE").arg("list")).await?;
            keys.extend(page);
            if cursor == 0 {
                return Ok(keys);
            }
        }
    }

    /// The items of a list, from left to right, as they are at one moment.
    ///
    /// # Errors
    ///
    /// Redis has failed.
    pub async fn items(&mut self, key: &str) -> Result<Vec<Vec<u8>>, String> {
        self.run(redis::pipe().lrange(key, 0, -1)).await.map_err(|error| format!("the list `{key}`: {error}"))
    }

    /// The fields of a hash.
    ///
    /// # Errors
    ///
    /// Redis has failed.
    pub async fn fields(&mut self, key: &str) -> Result<BTreeMap<String, Vec<u8>>, String> {
        self.run(redis::pipe().hgetall(key)).await.map_err(|error| format!("the hash `{key}`: {error}"))
    }
}
