// Tenants with their quotas, and their tokens.

import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { get, may, path, post, send, whoAmI, withQuery } from '../api';
import type * as Api from '../api.generated';
import { Act, Ask } from '../components/actions';
import { type Entries, Field } from '../components/forms';
import { Head, Meter, Missing, Panel, State, Time } from '../components/layout';
import { Await } from '../components/loaded';
import { regionColumn, Table } from '../components/table';
import { count, usd } from '../format';
import { useLoad } from '../load';

const DAY_MS = 86_400_000;
const EXPIRY_MAX = Date.UTC(10_000, 0) - 1;
const QUOTAS: Record<string, string> = {
  sessions: 'Open sessions',
  starts_per_minute: 'Starts per minute',
  storage_mib: 'Storage in MiB',
  memory_records: 'Records in memory',
  workers: 'Workers',
  tokens: 'Tokens per month',
  cost_microusd: 'US dollars per month',
};

const scaleOf = (quota: string) => (quota === 'cost_microusd' ? 1e6 : 1);
const amount = (quota: string, value: number | null) => (quota === 'cost_microusd' ? usd(value) : count(value));

function TenantActions({ tenant, status, quotas }: Api.TenantState): JSX.Element {
  const url = path`/v1/tenants/${tenant}`;
  // Only what was changed is sent, so that the tenant keeps following the defaults in the rest.
  const set = (_: Entries, edited: Entries) => {
    const changes = Object.entries(edited).map(([quota, text]) => [
      quota,
      text ? Math.round(Number(text) * scaleOf(quota)) : null,
    ]);
    return changes.length > 0 ? post(`${url}/quotas`, { quotas: Object.fromEntries(changes) }) : Promise.resolve();
  };
  return (
    <div class="row">
      <Ask label="Set quotas" title={`Quotas of ${tenant}`} onSubmit={set}>
        <p class="quiet">An empty field leaves the limit to the default of the cluster.</p>
        <div class="fields">
          {quotas.map(({ quota, limit }) => (
            <Field
              key={quota}
              label={QUOTAS[quota] ?? quota}
              name={quota}
              type="number"
              step={scaleOf(quota) > 1 ? 'any' : 1}
              value={limit && limit / scaleOf(quota)}
            />
          ))}
        </div>
      </Ask>
      {status === 'active' && (
        <Ask danger label="Suspend" title={`Suspend ${tenant}`} onSubmit={() => post(`${url}/suspend`)}>
          <p>Its requests are refused until it is resumed.</p>
        </Ask>
      )}
      {status === 'suspended' && <Act action={() => post(`${url}/resume`)}>Resume</Act>}
    </div>
  );
}

function Use({ quota, used, limit }: Api.QuotaUse): JSX.Element {
  const share = limit === null ? 0 : limit === 0 ? 1 : (used ?? 0) / limit;
  return (
    <div class="stack tight">
      <span class="label">{QUOTAS[quota] ?? quota}</span>
      <span>
        {used !== null && <strong>{amount(quota, used)} </strong>}
        <span class="quiet">
          {limit === null ? '(no limit)' : `${used === null ? 'at most' : 'of'} ${amount(quota, limit)}`}
        </span>
      </span>
      {limit !== null && <Meter share={share} tone={share >= 1 ? 'bad' : share >= 0.8 ? 'wait' : 'busy'} />}
    </div>
  );
}

export function Tenants(): JSX.Element {
  const loaded = useLoad(['tenants'], (signal) =>
    get<Api.TenantList>(may('tenants.read') ? '/v1/tenants' : '/v1/tenant', signal),
  );
  return (
    <>
      <Head title="Tenants" about="What each uses of its quotas." />
      <Await loaded={loaded}>
        {(list) => (
          <>
            <Missing what="tenants" from={[list]} />
            {list.tenants.map((tenant) => {
              const title = tenant.region ? `${tenant.tenant} in ${tenant.region}` : tenant.tenant;
              return (
                <Panel
                  key={title}
                  title={title}
                  aside={
                    <div class="row">
                      <State name={tenant.status} />
                      {may('tenants.write') && <TenantActions {...tenant} />}
                    </div>
                  }
                >
                  <div class="quotas">
                    {tenant.quotas.map((use) => (
                      <Use key={use.quota} {...use} />
                    ))}
                  </div>
                </Panel>
              );
            })}
          </>
        )}
      </Await>
    </>
  );
}

function stateOf({ revoked_at: revoked, expires_at: expires }: Api.TokenSummary): string {
  return revoked ? 'revoked' : expires && Date.parse(expires) < Date.now() ? 'expired' : 'active';
}

export function Tokens(): JSX.Element {
  const url = withQuery('/v1/tokens', { all_tenants: may('tenants.read') });
  const loaded = useLoad(['tokens', url], (signal) => get<Api.TokenList>(url, signal));
  const [created, setCreated] = useState<Api.CreatedToken>();
  const create = async ({ name, roles = '', tenant, subject, days }: Entries) => {
    const expiry = Date.now() + Number(days) * DAY_MS;
    if (expiry > EXPIRY_MAX) throw new Error(`${days} days end after the year 9999. Leave the field empty for ever.`);
    const expires_at = days ? new Date(expiry).toISOString() : null;
    const body = {
      name,
      roles: roles.split(/[\s,]+/).filter(Boolean),
      tenant: tenant || null,
      subject: subject || null,
      expires_at,
    };
    setCreated(await post('/v1/tokens', body));
  };
  const revoke = (token: Api.TokenSummary) =>
    stateOf(token) === 'active' && (
      <Ask
        danger
        label="Revoke"
        title={`Revoke ${token.name}`}
        onSubmit={() => send('DELETE', path`/v1/tokens/${token.id}`)}
      >
        <p>Whoever uses it is refused from now on.</p>
      </Ask>
    );
  return (
    <>
      <Head title="Tokens" about="Those in the configuration of the nodes are not listed.">
        {may('tokens.write') && (
          <Ask label="Create a token" title="Create a token" submit="Create" onSubmit={create}>
            <Field label="Name" name="name" required />
            <Field
              label="Roles"
              name="roles"
              value="viewer"
              hint="separated by commas, such as developer, approver"
              required
            />
            {may('tenants.write') && <Field label="Tenant" name="tenant" value={whoAmI()?.tenant} />}
            <Field label="Subject" name="subject" hint="who acts with it · optional" />
            <Field label="Valid for days" name="days" type="number" step={1} value={90} hint="empty for ever" />
          </Ask>
        )}
      </Head>
      {created && (
        <Panel
          title={`The secret of ${created.token.name}`}
          aside={
            <button type="button" onClick={() => setCreated(undefined)}>
              Hide
            </button>
          }
        >
          <p>Copy it now: it is not stored.</p>
          <pre class="secret">{created.secret}</pre>
        </Panel>
      )}
      <Await loaded={loaded}>
        {(list) => (
          <div class="panel">
            <Missing what="tokens" from={[list]} />
            <Table
              rows={list.tokens}
              keyOf={({ id, region }) => `${id} ${region}`}
              empty="No token has been created."
              columns={[
                [
                  'Token',
                  (of) => (
                    <>
                      <strong>{of.name}</strong>
                      <small>
                        {of.subject} · {of.tenant}
                      </small>
                    </>
                  ),
                  'text',
                ],
                regionColumn(list.tokens),
                ['Roles', (of) => of.roles.join(', '), 'text'],
                ['State', (of) => <State name={stateOf(of)} />],
                ['Last used', (of) => of.used_on],
                ['Expires', (of) => <Time at={of.expires_at} />],
                may('tokens.write') && ['Actions', revoke, 'actions'],
              ]}
            />
          </div>
        )}
      </Await>
    </>
  );
}
