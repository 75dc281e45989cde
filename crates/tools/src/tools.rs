//! What all calls of a node have in common: the policy, a time limit, the removal of secrets, and counters.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use headroom::Intake;
use parking_lot::Mutex;
use providers::Redactor;
use serde_json::Value;
use tokio::time::Instant;
use workflow::Use;

use crate::{
    access::Access,
    client::Client,
    error::Error,
    guard::Guard,
    http::{Hop, HttpRequest, Received},
    mcp::{self, Audience, oauth, output::Output, pool::Pool},
    policy::Policy,
    secrets::{Secrets, Spellings},
};

/// Longest time limit for the list of a server's tools.
const LIST_TIMEOUT_MAX: Duration = Duration::from_secs(30);

/// Makes the calls of a node. The default allows none.
#[derive(Default)]
pub struct Tools {
    access: Arc<Access>,
    servers: Pool,
    totals: Mutex<BTreeMap<[&'static str; 2], CallTotals>>,
}

/// On whose behalf a call is made, and within which limits.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The tenant of the session.
    pub tenant: String,
    /// The same for all attempts of the step.
    pub idempotency_key: String,
    /// Time limit of the call; zero for none.
    pub timeout: Duration,
    /// Maximum size of its output as JSON.
    pub bytes_max: usize,
}

/// The calls of one kind with one outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CallTotals {
    /// Their number.
    pub count: u64,
    /// The sum of their durations.
    pub duration: Duration,
}

impl Tools {
    /// Reads all secrets once, and tells `redactor` about them.
    ///
    /// # Errors
    ///
    /// A secret is missing or unusable.
    pub fn new(policy: Policy, guard: Guard, redactor: Redactor) -> Result<Self, Error> {
        let secrets = Secrets::new(redactor);
        let headers = policy.secrets.iter().map(|(name, credential)| secrets.header(name, credential).err());
        let clients = policy
            .servers
            .iter()
            .map(|(name, server)| oauth::client_secret(&secrets, name, server.oauth.as_ref()?).err());
        // Only the steps that need a secret wait for its store.
        let error =
            headers.chain(clients).flatten().find(|error| error.code != providers::SECRET_STORE_UNAVAILABLE);
        if let Some(error) = error {
            return Err(error);
        }
        let access = Arc::new(Access { policy, client: Client::new(guard), secrets });
        Ok(Self { access, ..Self::default() })
    }

    /// The allow-lists.
    #[must_use]
    pub fn policy(&self) -> &Policy {
        &self.access.policy
    }

    /// Checks, when a step runs, that its tenant may use a queue or a workflow. Calls check for themselves.
    ///
    /// # Errors
    ///
    /// `policy_violation`.
    pub fn permit(&self, tenant: &str, used: &Use) -> Result<(), Error> {
        let kind = match used {
            Use::Workflow(_) => "child",
            Use::Queue(_) => "task",
            Use::Origin(_) | Use::Secret { .. } => "http",
            Use::McpTool { .. } => "mcp",
        };
        let permitted = self.access.policy.permit(tenant, used).map_err(Error::policy_violation);
        permitted.inspect_err(|error| self.count([kind, error.code], Duration::ZERO))
    }

    /// The calls so far, by their kind and by `ok` or the code of their failure.
    #[must_use]
    pub fn totals(&self) -> Vec<([&'static str; 2], CallTotals)> {
        self.totals.lock().iter().map(|(labels, totals)| (*labels, *totals)).collect()
    }

    /// Sends a request. Returns the output of its step as JSON, for which `intake` has the memory.
    ///
    /// # Errors
    ///
    /// It is not allowed, fails, or has a status that it does not accept.
    pub async fn http(
        &self,
        caller: &Caller,
        intake: &Intake,
        request: HttpRequest<'_>,
    ) -> Result<Bytes, Error> {
        let call = async {
            let call = request.call;
            let hop = Hop::first(request, &caller.idempotency_key)?;
            let response = hop.send(&self.access, &caller.tenant, call).await?;
            let received = Received::read(response, call, intake, caller.bytes_max).await?;
            self.encode(intake, caller.bytes_max, move |secrets| Ok(received.into_output(secrets))).await
        };
        self.run("http", limited(caller.timeout, Some(intake), Box::pin(call))).await
    }

    /// Calls a tool of an MCP server. Returns the output of its step as JSON, for which `intake` has the memory.
    ///
    /// If the tool has an `outputSchema` and succeeds, `check` gets that schema and the JSON of the structured content,
    /// both without secrets, and returns why they do not match. The output then says so. Missing content is null.
    ///
    /// # Errors
    ///
    /// It is not allowed, the server is unavailable, or the tool fails.
    pub async fn mcp<Checked: Future<Output = Option<String>>>(
        &self,
        caller: &Caller,
        intake: &Arc<Intake>,
        (server, tool): (&str, &str),
        arguments: Value,
        audience: Audience,
        check: impl FnOnce(Value, String) -> Checked,
    ) -> Result<Bytes, Error> {
        let call = async {
            let connection = self.servers.connect(&self.access, &caller.tenant, server, tool).await?;
            let (key, ticket) =
                (&caller.idempotency_key, self.servers.tickets.issue(intake, caller.bytes_max));
            connection.call_with_ticket(tool, arguments, key, Some(ticket.number)).await
        };
        let checked = async {
            // The time limit ends with the result. After a timeout, the tool would run again.
            let (result, schema) = limited(caller.timeout, Some(&**intake), Box::pin(call)).await?;
            let Some(mut schema) = schema else {
                let build =
                    move |_: &Spellings| Output::read(result).map(|output| output.into_value(audience, None));
                return self.encode(intake, caller.bytes_max, build).await;
            };
            let secrets = self.access.secrets.spellings();
            let read = move || -> Result<(Output, Value, String), Error> {
                let mut output = Output::read(result)?;
                secrets.redact_value(&mut schema);
                let content = output.redact_structured(&secrets);
                Ok((output, schema, content))
            };
            let (output, schema, content) = on_another_thread(read).await?;
            let mismatch = Box::pin(check(schema, content)).await;
            self.encode(intake, caller.bytes_max, move |_| {
                Ok(output.into_value(audience, mismatch.as_deref()))
            })
            .await
        };
        self.run("mcp", Box::pin(checked)).await
    }

    /// The description of an MCP server's tool, and the schema of its arguments. It waits for them within the
    /// caller's time limit, and for at most 30 seconds.
    ///
    /// # Errors
    ///
    /// It is not allowed, or the server is unavailable or has no such tool.
    pub async fn describe(
        &self,
        caller: &Caller,
        server: &str,
        tool: &str,
    ) -> Result<(String, Value), Error> {
        let call = async {
            let connection = self.servers.connect(&self.access, &caller.tenant, server, tool).await?;
            let list = connection.list_with(tool).await?;
            mcp::describe(&list, tool)
        };
        let timeout =
            if caller.timeout.is_zero() { LIST_TIMEOUT_MAX } else { caller.timeout.min(LIST_TIMEOUT_MAX) };
        let (mut description, mut schema) =
            self.run("mcp_list", limited(timeout, None, Box::pin(call))).await?;
        let secrets = self.access.secrets.spellings();
        secrets.redact_text(&mut description);
        secrets.redact_value(&mut schema);
        Ok((description, schema))
    }

    /// Builds an output and writes it without secrets. It may have megabytes, so another thread does that.
    async fn encode(
        &self,
        intake: &Intake,
        bytes_max: usize,
        output: impl FnOnce(&Spellings) -> Result<Value, Error> + Send + 'static,
    ) -> Result<Bytes, Error> {
        let secrets = self.access.secrets.spellings();
        let encoded = on_another_thread(move || {
            let mut output = output(&secrets)?;
            secrets.redact_value(&mut output);
            let json = output.to_string();
            if json.len() > bytes_max { Err(Error::too_large(bytes_max)) } else { Ok(Bytes::from(json)) }
        });
        let json = encoded.await?;
        intake.settle(json.len());
        Ok(json)
    }

    async fn run<T>(
        &self,
        kind: &'static str,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let began = Instant::now();
        let result = call.await;
        self.count([kind, result.as_ref().map_or_else(|error| error.code, |_| "ok")], began.elapsed());
        result.map_err(|mut error| {
            self.access.secrets.spellings().redact_text(&mut error.message);
            error
        })
    }

    fn count(&self, labels: [&'static str; 2], duration: Duration) {
        let mut all = self.totals.lock();
        let totals = all.entry(labels).or_default();
        totals.count += 1;
        totals.duration += duration;
    }
}

async fn on_another_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let ended = tokio::task::spawn_blocking(work).await;
    ended.map_err(|error| Error::transient("value_unavailable", error.to_string()))?
}

/// Makes a call within its time limit, which is zero for none. Its waits for `intake` do not count.
async fn limited<T>(
    timeout: Duration,
    intake: Option<&Intake>,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let result = match intake {
        _ if timeout.is_zero() => Some(call.await),
        Some(intake) => intake.within(timeout, call).await,
        None => tokio::time::timeout(timeout, call).await.ok(),
    };
    result.unwrap_or_else(|| {
        Err(Error::transient("timeout", format!("timed out after {} ms", timeout.as_millis())))
    })
}

#[cfg(test)]
mod tests;
