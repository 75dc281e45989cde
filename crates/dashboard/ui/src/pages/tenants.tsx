// Tenants with their quotas.

import type { JSX } from 'preact';
import { get, may, path, post, whoAmI, withQuery } from '../api';
import type * as Api from '../api.generated';
import { Act, Ask } from '../components/actions';
import { type Entries, Field, Search } from '../components/forms';
import { Empty, Head, Meter, Missing, Pager, Panel, State, Time } from '../components/layout';
import { Await } from '../components/loaded';
import { count, usd, words } from '../format';
import { useLoad } from '../load';
import type { PageProps } from '../location';

const PAGE_SIZE = 50;
const QUOTAS: Record<string, string> = {
  sessions: 'Open sessions',
  starts_per_minute: 'Starts per minute',
  storage_mib: 'Storage in MiB',
  memory_records: 'Records in memory',
  workers: 'Workers',
  tokens: 'Tokens per month',
  cost_microusd: 'US dollars per month',
};

const titleOf = (quota: string) => QUOTAS[quota] ?? words(quota);
const scaleOf = (quota: string) => (quota === 'cost_microusd' ? 1e6 : 1);
const amount = (quota: string, value: number | null) => (quota === 'cost_microusd' ? usd(value) : count(value));
const limitIn = (quotas: Api.QuotaUse[], name: string) => quotas.find(({ quota }) => quota === name)?.limit ?? null;

function SetQuotas({ tenant, quotas, region }: Api.TenantState): JSX.Element {
  // The limits that the user knows of: those in the form, and after a conflict the ones that it has named.
  let known = quotas;
  const refuseIfChanged = async (names: string[]) => {
    if (!may('tenants.read')) return;
    const { tenants } = await get<Api.TenantList>(withQuery('/v1/tenants', { tenant }));
    const present = tenants.find((state) => state.region === region)?.quotas ?? known;
    const changed = names.filter((name) => limitIn(present, name) !== limitIn(known, name));
    if (changed.length === 0) return;
    known = known.map((use) => (changed.includes(use.quota) ? { ...use, limit: limitIn(present, use.quota) } : use));
    const told = changed.map((name) => {
      const limit = limitIn(present, name);
      return `"${titleOf(name)}" to ${limit === null ? 'no limit' : amount(name, limit)}`;
    });
    throw new Error(
      `Nothing was set: somebody has changed ${told.join(' and ')} meanwhile. Send again to replace that.`,
    );
  };
  // Only what was edited is sent, so that other changes hold, and the rest keeps following the defaults.
  const set = async (_: Entries, edited: Entries) => {
    const names = Object.keys(edited);
    if (names.length === 0) return `The quotas of ${tenant} are unchanged.`;
    await refuseIfChanged(names);
    const limits = names.map((name) => [name, edited[name] ? Math.round(Number(edited[name]) * scaleOf(name)) : null]);
    await post(path`/v1/tenants/${tenant}/quotas`, { quotas: Object.fromEntries(limits) });
    return `Set the quotas of ${tenant}.`;
  };
  return (
    <Ask label="Set quotas" title={`Quotas of ${tenant}`} onSubmit={set}>
      <p class="quiet">An empty field leaves the limit to the default of the cluster.</p>
      <div class="fields">
        {quotas.map(({ quota, limit }) => (
          <Field
            key={quota}
            label={titleOf(quota)}
            name={quota}
            type="number"
            step={scaleOf(quota) > 1 ? 'any' : 1}
            min={1 / scaleOf(quota)}
            max={Math.floor(Number.MAX_SAFE_INTEGER / scaleOf(quota))}
            value={limit && limit / scaleOf(quota)}
          />
        ))}
      </div>
    </Ask>
  );
}

function TenantActions(state: Api.TenantState): JSX.Element {
  const { tenant, status } = state;
  const url = path`/v1/tenants/${tenant}`;
  return (
    <>
      {['active', 'suspended'].includes(status) && <SetQuotas {...state} />}
      {status === 'active' && tenant !== whoAmI()?.tenant && (
        <Ask
          danger
          label="Suspend"
          title={`Suspend ${tenant}`}
          onSubmit={() => post(`${url}/suspend`).then(() => `Suspended ${tenant}.`)}
        >
          <p>Until it is resumed, it starts nothing, and its schedules skip their slots. Sessions under way go on.</p>
        </Ask>
      )}
      {status === 'suspended' && (
        <Act subject={`Resume ${tenant}`} action={() => post(`${url}/resume`).then(() => `Resumed ${tenant}.`)}>
          Resume
        </Act>
      )}
    </>
  );
}

function Use({ quota, used, limit }: Api.QuotaUse): JSX.Element {
  const share = used !== null && limit !== null && used / (limit || 1);
  return (
    <div class="stack tight">
      <span class="label">{titleOf(quota)}</span>
      <span>
        {used !== null && <strong>{amount(quota, used)} </strong>}
        <span class="quiet">
          {limit === null
            ? used === null
              ? 'no limit, not counted'
              : '(no limit)'
            : `${used === null ? 'at most' : 'of'} ${amount(quota, limit)}`}
        </span>
      </span>
      {share !== false && <Meter share={share} tone={share >= 1 ? 'bad' : share >= 0.8 ? 'wait' : 'busy'} />}
    </div>
  );
}

function Tenant(state: Api.TenantState): JSX.Element {
  const { tenant, region, status, since, quotas } = state;
  return (
    <Panel
      title={region ? `${tenant} in ${region}` : tenant}
      aside={
        <div class="row">
          <State name={status} />
          {since && (
            <span class="quiet">
              since <Time at={since} />
            </span>
          )}
          {may('tenants.write') && <TenantActions {...state} />}
        </div>
      }
    >
      <div class="quotas">
        {quotas.map((use) => (
          <Use key={use.quota} {...use} />
        ))}
      </div>
    </Panel>
  );
}

// Asked for one name, the node would describe a mistyped one as an active tenant. So the list is searched.
async function readTenants(text: string | null, cursor: string | null, signal: AbortSignal): Promise<Api.TenantList> {
  if (!may('tenants.read')) return get('/v1/tenant', signal);
  if (!text) return get(withQuery('/v1/tenants', { cursor, limit: PAGE_SIZE }), signal);
  const all = await get<Api.TenantList>('/v1/tenants', signal);
  return { ...all, tenants: all.tenants.filter(({ tenant }) => tenant.includes(text.trim())) };
}

export function Tenants({ query }: PageProps): JSX.Element {
  const [tenant, cursor] = [query.get('tenant'), query.get('cursor')];
  const loaded = useLoad(['tenants', tenant, cursor], (signal) => readTenants(tenant, cursor, signal));
  return (
    <>
      <Head title="Tenants" about="What each uses of its quotas." />
      {may('tenants.read') && (
        <Search query={query}>
          <Field label="Tenant" name="tenant" value={tenant} placeholder="all" />
        </Search>
      )}
      <Await loaded={loaded}>
        {(list) => (
          <>
            <Missing what="tenants" from={[list]} />
            {list.tenants.map((state) => (
              <Tenant key={`${state.tenant} ${state.region}`} {...state} />
            ))}
            {list.tenants.length === 0 && (
              <Empty>{tenant ? `No tenant has "${tenant}" in its name.` : 'No further tenants.'}</Empty>
            )}
            <Pager query={query} next={list.next_cursor} />
          </>
        )}
      </Await>
    </>
  );
}
