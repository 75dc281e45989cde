//! Finds the master through Sentinels: <https://redis.io/docs/latest/develop/reference/sentinel-clients/>.

use std::time::Duration;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use redis::{RedisConnectionInfo, TlsCertificates, aio::MultiplexedConnection};
use tokio::{sync::watch, time};

use crate::{
    Location,
    connect::{CONNECT_TIMEOUT, Failure, address, connect_server, login, with_credentials, within},
};

/// How long a Sentinel has before the next one is asked too. Its late response still counts, as it may be far away.
const HEAD_START: Duration = Duration::from_millis(300);

/// Host and port.
type Server = (String, u16);

/// What one connection knows from Sentinels. Clones learn from one another.
#[derive(Debug, Clone, Default)]
pub(crate) struct Discovery {
    /// The master that any clone has found last, after the number of the Sentinel that named it.
    latest: watch::Sender<Option<(usize, Server)>>,
    /// The master that this clone has found last.
    master: Option<Server>,
}

impl Discovery {
    /// Connects to the master with this name. A Sentinel that is out of date does not keep the others from being asked.
    pub(crate) async fn connect(
        &mut self,
        (sentinels, name): (&[Server], &str),
        location: &Location,
        certificates: Option<&TlsCertificates>,
    ) -> Result<MultiplexedConnection, Failure> {
        let mut attempts = FuturesUnordered::new();
        for (place, number) in (0_u32..).zip(self.order(sentinels.len())) {
            attempts.push(async move {
                time::sleep(HEAD_START * place).await;
                (number, connect_through(&sentinels[number], name, location, certificates).await)
            });
        }
        let mut failures = Vec::new();
        while let Some((number, attempt)) = attempts.next().await {
            match attempt {
                Ok((master, connection)) => {
                    self.master = Some(master.clone());
                    drop(self.latest.send_replace(Some((number, master))));
                    return Ok(connection);
                }
                Err(failure) => failures.push((number, failure)),
            }
        }
        // The attempt that got furthest says most.
        let furthest = failures.into_iter().max_by_key(|(number, failure)| match failure {
            Failure::NoSentinel(_) => (0, *number),
            Failure::NoMaster(_) => (1, *number),
            _ => (2, *number),
        });
        Err(furthest.map_or_else(|| Failure::NoMaster(name.to_owned()), |(_, failure)| failure))
    }

    /// Waits until another clone has found a different master. Sentinels cannot end the connections to a former master
    /// that they do not reach.
    pub(crate) async fn master_changed(&self) {
        let is_other = |latest: &Option<(usize, Server)>| {
            latest.as_ref().map(|(_, master)| master) != self.master.as_ref()
        };
        let mut latest = self.latest.subscribe();
        // The sender lives as long as `self`.
        drop(latest.wait_for(is_other).await);
    }

    /// The numbers of the Sentinels, beginning with the one that named the master last.
    fn order(&self, count: usize) -> Vec<usize> {
        let first = self.latest.borrow().as_ref().map_or(0, |(number, _)| *number);
        (first..count).chain(0..first).collect()
    }
}

/// Connects to the master that one Sentinel names.
async fn connect_through(
    sentinel: &Server,
    name: &str,
    location: &Location,
    certificates: Option<&TlsCertificates>,
) -> Result<(Server, MultiplexedConnection), Failure> {
    let ask = |login: RedisConnectionInfo| async move {
        let address = address(&sentinel.0, sentinel.1, location.tls);
        let mut connection = connect_server(address, login, certificates).await?;
        let mut query = redis::cmd("SENTINEL");
        query.arg("get-master-addr-by-name").arg(name);
        within::<Option<Server>>(CONNECT_TIMEOUT, query.query_async(&mut connection)).await
    };
    let named = match ask(with_credentials(RedisConnectionInfo::default(), location)).await {
        // A Sentinel has either the password of the servers or none. It refuses a login if it has none.
        Err(Failure::Redis(refusal)) if location.has_credentials() && !refusal.is_io_error() => {
            ask(RedisConnectionInfo::default()).await.map_err(|_| Failure::Redis(refusal))
        }
        named => named,
    };
    let named = named.map_err(|failure| Failure::NoSentinel(Box::new(failure)))?;
    let (host, port) = named.ok_or_else(|| Failure::NoMaster(name.to_owned()))?;
    let mut master =
        connect_server(address(&host, port, location.tls), login(location), certificates).await?;
    if is_replica(&mut master).await {
        return Err(Failure::Replica { host, port });
    }
    Ok(((host, port), master))
}

/// Whether a server says that it is a replica: a Sentinel may not know of a failover yet. Few users may run `ROLE`.
async fn is_replica(server: &mut MultiplexedConnection) -> bool {
    let mut query = redis::cmd("INFO");
    query.arg("replication");
    let info: Result<String, Failure> = within(CONNECT_TIMEOUT, query.query_async(server)).await;
    info.is_ok_and(|info| info.lines().any(|line| line == "role:slave"))
}

#[cfg(test)]
mod tests {
    use testkit::RedisServer;

    use super::*;

    #[tokio::test]
    async fn the_sentinel_that_named_the_master_is_asked_first_by_all_connections() {
        let master = RedisServer::start(&[]).await.unwrap();
        let hanging = RedisServer::start_sentinel(&master).await.unwrap();
        let working = RedisServer::start_sentinel(&master).await.unwrap();
        hanging.pause().unwrap();
        let sentinels = [&hanging, &working].map(|server| ("127.0.0.1".to_owned(), server.address().port()));
        let location: Location = "redis+sentinel://127.0.0.1/main".parse().unwrap();
        let mut one = Discovery::default();
        let other = one.clone();
        assert_eq!(other.order(2), [0, 1]);
        one.connect((&sentinels, "main"), &location, None).await.unwrap();
        assert_eq!(other.order(2), [1, 0]);
    }
}
