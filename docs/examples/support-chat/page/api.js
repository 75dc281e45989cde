// Calls a node with the token of the conversation, and goes on after a lost connection.

// A node writes to an idle stream every 15 seconds.
const SILENCE_MS = 40_000;
const status = document.querySelector("[role=status]");
let access;

/** The node has refused a request, and would do so again. */
class Refusal extends Error {}

async function retry(attempt) {
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      if (error instanceof Refusal) throw error;
      status.textContent = "Reconnecting…";
      await new Promise((resolve) => setTimeout(resolve, 500 + 1000 * Math.random()));
    }
  }
}

async function call(path, { headers, signal = AbortSignal.timeout(SILENCE_MS), ...options } = {}) {
  access ??= await (await fetch("/token", { method: "POST", signal })).json();
  const url = access.node + path.replace("{name}", encodeURIComponent(access.conversation));
  const authorization = `Bearer ${access.token}`;
  const response = await fetch(url, { ...options, signal, headers: { ...headers, authorization } });
  // The token has expired, so the next attempt gets another.
  if (response.status === 401) access = undefined;
  if (response.status >= 500 || [401, 408, 421, 429].includes(response.status)) throw new Error(response.statusText);
  status.textContent = "";
  if (!response.ok) throw new Refusal((await response.json()).code);
  return response;
}

/** The exchanges and the unfinished turns of the conversation, in the order of their messages. */
export async function history() {
  const turns = [];
  try {
    for (let from = 1; from; ) {
      const page = await retry(async () => (await call(`/v1/conversations/{name}/exchanges?from=${from}`)).json());
      turns.push(...page.exchanges, ...(page.unfinished ?? []));
      from = page.next;
    }
  } catch (error) {
    // A conversation begins with its first message.
    if (error.message !== "not_found") throw error;
  }
  return turns.sort((one, other) => Date.parse(one.sent_at) - Date.parse(other.sent_at));
}

/** Returns the session that answers a message. Its key starts only one, however often it is sent. */
export function send(text) {
  const headers = { "content-type": "application/json", "idempotency-key": crypto.randomUUID() };
  const request = { method: "POST", headers, body: JSON.stringify({ input: { text } }) };
  return retry(async () => (await (await call("/v1/conversations/{name}/messages", request)).json()).id);
}

/** Calls `show` once for each item of a session's stream, and returns the item `ended`. */
export function follow(session, show) {
  let last = "";
  // An `EventSource` cannot send a token.
  return retry(async () => {
    const lost = new AbortController();
    const watch = () => setTimeout(() => lost.abort(), SILENCE_MS);
    let timer = watch();
    const request = { headers: { "last-event-id": last }, signal: lost.signal };
    const { body } = await call(`/v1/sessions/${session}/stream`, request);
    const reader = body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = ""; ; ) {
      const { value, done } = await reader.read();
      if (done) throw new Error("the stream has closed early");
      clearTimeout(timer);
      timer = watch();
      const events = (rest + value).split("\n\n");
      rest = events.pop();
      for (const event of events) {
        const field = (name) => event.match(`(?:^|\n)${name}: ?([^\n]*)`)?.[1];
        if (!field("data")) continue;
        const item = JSON.parse(field("data"));
        if (item.type === "ended") return item;
        last = field("id");
        show(item);
      }
    }
  });
}
