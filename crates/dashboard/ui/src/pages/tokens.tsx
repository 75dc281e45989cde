// The tokens that were created through the API.

import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { get, isRefusal, may, path, post, send, whoAmI, withQuery } from '../api';
import type * as Api from '../api.generated';
import { Ask } from '../components/actions';
import { type Entries, Field } from '../components/forms';
import { Head, Missing, Notice, Pager, Panel, State, Time } from '../components/layout';
import { Await } from '../components/loaded';
import { regionColumn, Table } from '../components/table';
import { time, utcDay } from '../format';
import { useLoad } from '../load';
import type { PageProps } from '../location';

const DAY_MS = 86_400_000;
const DAYS_DEFAULT = 90;
const DAYS_MAX = 36_500;
const PAGE_SIZE = 100;
// The prefix of the check boxes of roles.
const ROLE = 'role.';

function stateOf({ revoked_at: revoked, expires_at: expires }: Api.TokenSummary): string {
  return revoked ? 'revoked' : expires && Date.parse(expires) < Date.now() ? 'expired' : 'active';
}

// No token may outlast the one that creates it.
function expiryOf(days: string | undefined, limit?: string | null): string | null {
  const asked = days ? Date.now() + Number(days) * DAY_MS : Infinity;
  if (limit && asked >= Date.parse(limit)) return limit;
  return days ? new Date(asked).toISOString() : null;
}

function rolesOf(entries: Entries): string[] {
  const checked = Object.keys(entries).flatMap((name) => (name.startsWith(ROLE) ? [name.slice(ROLE.length)] : []));
  const queues = (entries.queues ?? '').split(',').flatMap((queue) => (queue.trim() ? [`worker:${queue.trim()}`] : []));
  if (checked.length + queues.length === 0) throw new Error('Choose at least one role.');
  return [...checked, ...queues];
}

type CreateProps = { caller: Api.CallerStatus; roles: string[]; onCreated: (created: Api.CreatedToken) => void };

function Create({ caller, roles, onCreated }: CreateProps): JSX.Element {
  const create = async (entries: Entries) => {
    const { name, tenant, subject, days } = entries;
    const created = await post<Api.CreatedToken>('/v1/tokens', {
      name,
      roles: rolesOf(entries),
      tenant: tenant || null,
      subject: subject || null,
      expires_at: expiryOf(days, caller.expires_at),
    }).catch((error) => {
      if (isRefusal(error)) throw error;
      throw new Error(`${error.message} If the list has a new token ${name}, nobody knows its secret: revoke it.`);
    });
    onCreated(created);
    return `Created the token ${name}.`;
  };
  const preset = ['viewer', ...caller.roles].find((role) => roles.includes(role));
  const latest = caller.expires_at && `It ends with your own at the latest: ${time(caller.expires_at)}`;
  return (
    <Ask label="Create a token" title="Create a token" submit="Create" onSubmit={create}>
      <Field label="Name" name="name" hint="What it is for" required />
      <fieldset class="choices">
        <legend>Roles</legend>
        {roles.map((role) => (
          <label key={role}>
            <input type="checkbox" name={ROLE + role} defaultChecked={role === preset} /> {role}
          </label>
        ))}
      </fieldset>
      {may('queues.work') && <Field label="Worker of only these queues" name="queues" hint="Separated by commas" />}
      {may('tenants.write') && (
        <>
          <Field label="Tenant" name="tenant" value={caller.tenant} />
          <Field
            label="Person"
            name="subject"
            placeholder={caller.subject}
            hint="Approvals and the audit log name them"
          />
        </>
      )}
      <Field
        label="Valid for days"
        name="days"
        type="number"
        step={1}
        min={1}
        max={DAYS_MAX}
        value={DAYS_DEFAULT}
        hint={latest || 'Empty for ever'}
      />
    </Ask>
  );
}

function Revoke({ id, name, subject }: Api.TokenSummary): JSX.Element {
  const revoke = () => send('DELETE', path`/v1/tokens/${id}`).then(() => `Revoked the token ${name}.`);
  return (
    <Ask danger label="Revoke" title={`Revoke ${name}`} onSubmit={revoke}>
      <p>
        It acts as {subject}, and has the id <span class="id">{id}</span>. Whoever uses it is refused from now on.
      </p>
    </Ask>
  );
}

function TokenTable({ tokens, empty }: { tokens: Api.TokenSummary[]; empty: string }): JSX.Element {
  const about = ({ name, subject, tenant }: Api.TokenSummary) => (
    <>
      <strong>{name}</strong>
      <small>
        {subject} · {tenant}
      </small>
    </>
  );
  return (
    <Table
      rows={tokens}
      keyOf={({ id, region }) => `${id} ${region}`}
      empty={empty}
      columns={[
        ['Token', about, 'text'],
        regionColumn(tokens),
        ['Roles', ({ roles }) => roles.join(', '), 'text'],
        ['State', (token) => <State name={stateOf(token)} />],
        ['Created', ({ created_at: at }) => <Time at={at} />],
        ['Last used', ({ used_on: day }) => (day ? utcDay(day) : 'never')],
        ['Expires', ({ expires_at: at }) => (at ? <Time at={at} /> : 'never')],
        may('tokens.write') && ['Actions', (token) => stateOf(token) === 'active' && <Revoke {...token} />, 'actions'],
      ]}
    />
  );
}

export function Tokens({ query }: PageProps): JSX.Element {
  const cursor = query.get('cursor');
  const url = withQuery('/v1/tokens', { all_tenants: may('tenants.read'), cursor, limit: PAGE_SIZE });
  const loaded = useLoad(['tokens', url], (signal) => get<Api.TokenList>(url, signal));
  // Each stays until it is hidden, because nothing else has its secret.
  const [created, setCreated] = useState<Api.CreatedToken[]>([]);
  const caller = whoAmI();
  const roles = caller?.grantable_roles ?? [];
  return (
    <>
      <Head title="Tokens" about="Those in the configuration of the nodes are not listed.">
        {caller && roles.length > 0 && !caller.suspended_at && (
          <Create caller={caller} roles={roles} onCreated={(token) => setCreated((all) => [token, ...all])} />
        )}
      </Head>
      <Notice tone="wait">
        {caller &&
          roles.length === 0 &&
          may('tokens.write') &&
          'This cluster accepts every client, so a token would have no effect. Give its configuration a token first.'}
      </Notice>
      {created.map(({ token, secret }) => (
        <Panel
          key={token.id}
          title={`The secret of ${token.name}`}
          aside={
            <button type="button" onClick={() => setCreated(created.filter((other) => other.token !== token))}>
              Hide
            </button>
          }
        >
          <p>Copy it now: it is not stored.</p>
          <pre class="secret">{secret}</pre>
        </Panel>
      ))}
      <Await loaded={loaded}>
        {(list) => (
          <>
            <Missing what="tokens" from={[list]} />
            <div class="panel">
              <TokenTable tokens={list.tokens} empty={cursor ? 'No further tokens.' : 'No token has been created.'} />
            </div>
            <Pager query={query} next={list.next_cursor} />
          </>
        )}
      </Await>
    </>
  );
}
