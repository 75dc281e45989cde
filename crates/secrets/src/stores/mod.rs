//! The stores of the process. They are asked on a thread of their own, which starts when the first one is needed, so
//! that callers need no runtime and a busy node still renews its token.

mod aws;
mod endpoint;
mod gcp;
mod options;
mod refresh;
mod refusal;
#[cfg(test)]
mod tests;
mod vault;

use std::{
    collections::{BTreeMap, HashMap},
    env, io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;
use serde_json::Value;
use tokio::{runtime::Runtime, sync::OnceCell};

use self::{aws::Aws, gcp::Gcp, refresh::Entry, vault::Vault};
pub use self::{
    endpoint::check_url,
    options::{Login, Options, VaultOptions},
};
use crate::{Error, Redactor, master::Place, reference::Stored, source::without_line_end};

/// How long a store may take for one answer, including a login.
const TIMEOUT: Duration = Duration::from_secs(10);

static STORES: OnceLock<Stores> = OnceLock::new();

/// Says how the process reaches its stores, and who learns their secrets. It connects to none.
///
/// Only the first call counts, and only before a stored secret is read. Without one, the stores are those that the
/// vendors' usual variables describe.
pub fn open(options: Options, redactor: &Redactor) {
    STORES.get_or_init(|| Stores::new(options, environment(), redactor.clone()));
}

pub(crate) fn of_process() -> &'static Stores {
    STORES.get_or_init(|| Stores::new(Options::default(), environment(), Redactor::default()))
}

fn environment() -> BTreeMap<String, String> {
    env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// What a master key does with another key.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Direction {
    Wrap,
    Unwrap,
}

pub(crate) struct Stores {
    clients: Arc<Clients>,
    entries: Mutex<HashMap<Stored, Arc<Entry>>>,
    runtime: OnceLock<io::Result<Runtime>>,
}

impl Stores {
    fn new(options: Options, variables: BTreeMap<String, String>, redactor: Redactor) -> Self {
        let context = Context { options, variables, redactor };
        let clients = Clients { context, vault: OnceCell::new(), aws: OnceCell::new(), gcp: Gcp::default() };
        Self { clients: Arc::new(clients), entries: Mutex::default(), runtime: OnceLock::new() }
    }

    /// Begins to keep a secret up to date.
    pub(crate) fn prefetch(&self, stored: &Stored) {
        // A read reports the same error.
        let _ = self.entry(stored);
    }

    pub(crate) fn read(&self, stored: &Stored) -> Result<String, Error> {
        self.entry(stored)?.read(stored)
    }

    /// The error of the last request for a secret, if that has failed.
    pub(crate) fn check(&self, stored: &Stored) -> Result<(), Error> {
        let failure = self.entry(stored)?.failure.lock().clone();
        failure.map_or(Ok(()), Err)
    }

    /// Has a master key wrap or unwrap another key.
    pub(crate) async fn transform(
        &self,
        place: &Place,
        direction: Direction,
        input: &[u8],
    ) -> Result<Vec<u8>, String> {
        let (clients, place, input) = (Arc::clone(&self.clients), place.clone(), input.to_vec());
        // The connections and the renewal of the token must not end with the runtime of a caller.
        let request = self.runtime().map_err(|error| error.message)?.spawn(async move {
            let output = in_time(Box::pin(clients.transform(&place, direction, &input))).await;
            output.map_err(|error| clients.context.redactor.redact(&error.message))
        });
        request.await.map_err(|error| error.to_string())?
    }

    fn entry(&self, stored: &Stored) -> Result<Arc<Entry>, Error> {
        let mut entries = self.entries.lock();
        if let Some(entry) = entries.get(stored) {
            return Ok(Arc::clone(entry));
        }
        let entry = Arc::new(Entry::default());
        self.runtime()?.spawn(refresh::run(Arc::clone(&self.clients), stored.clone(), Arc::clone(&entry)));
        entries.insert(stored.clone(), Arc::clone(&entry));
        Ok(entry)
    }

    fn runtime(&self) -> Result<&Runtime, Error> {
        let runtime = self.runtime.get_or_init(|| {
            tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .thread_name("secrets")
                .enable_all()
                .build()
        });
        runtime
            .as_ref()
            .map_err(|error| Error::missing(format!("cannot start a thread for secret stores: {error}")))
    }
}

/// What the client of every store is made from.
struct Context {
    options: Options,
    variables: BTreeMap<String, String>,
    redactor: Redactor,
}

impl Context {
    /// The value of a variable, unless it is empty.
    fn variable(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }
}

/// No credentials are sought for a store before it is first named.
struct Clients {
    context: Context,
    vault: OnceCell<Arc<Vault>>,
    aws: OnceCell<Aws>,
    gcp: Gcp,
}

impl Clients {
    async fn fetch(&self, stored: &Stored) -> Result<String, Error> {
        let (text, field) = match stored {
            Stored::Vault { mount, path, field } => {
                return field_of(&self.vault().await?.read(mount, path).await?, field);
            }
            Stored::Aws { id, field } => (self.aws().await?.read(&self.context, id).await?, field),
            Stored::Gcp { version, field } => (self.gcp.read(&self.context, version).await?, field),
        };
        match field {
            // The parser's error could quote the text.
            Some(field) => field_of(&serde_json::from_str(&text).unwrap_or(Value::Null), field),
            None => Ok(without_line_end(&text)),
        }
    }

    async fn transform(&self, place: &Place, direction: Direction, input: &[u8]) -> Result<Vec<u8>, Error> {
        match place {
            Place::Transit { mount, name } => {
                self.vault().await?.transform(mount, name, direction, input).await
            }
            Place::Kms { id } => self.aws().await?.transform(&self.context, id, direction, input).await,
        }
    }

    async fn vault(&self) -> Result<&Arc<Vault>, Error> {
        self.vault.get_or_try_init(|| async { Vault::start(&self.context) }).await
    }

    async fn aws(&self) -> Result<&Aws, Error> {
        self.aws.get_or_try_init(|| async { Aws::new(&self.context) }).await
    }
}

fn field_of(object: &Value, field: &str) -> Result<String, Error> {
    match object.as_object().map(|fields| fields.get(field)) {
        Some(Some(Value::String(text))) => Ok(without_line_end(text)),
        Some(Some(_)) => Err(Error::missing(format!("the field {field} is not a string"))),
        Some(None) => Err(Error::missing(format!("the secret has no field {field}"))),
        None => Err(Error::missing(format!("the secret is not a JSON object; leave out #{field}"))),
    }
}

async fn in_time<T>(request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let late = |_| Err(Error::unavailable(format!("no answer within {} seconds", TIMEOUT.as_secs())));
    tokio::time::timeout(TIMEOUT, request).await.unwrap_or_else(late)
}

/// For credentials of AWS. The refresh repeats what fails, with pauses of its own.
fn few_retries() -> object_store::RetryConfig {
    object_store::RetryConfig { max_retries: 1, ..object_store::RetryConfig::default() }
}
