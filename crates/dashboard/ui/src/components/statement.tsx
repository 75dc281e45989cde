// The sessions and the cost of a month: a tenant's statement, or the sum of all tenants.

import type { JSX } from 'preact';
import { get, withQuery } from '../api';
import type * as Api from '../api.generated';
import { useLoad } from '../load';
import { changed } from '../location';
import { Download } from './download';
import { Empty, Missing, Panel, State } from './layout';
import { Await } from './loaded';
import { atLeast, costOf, isPartial } from './series';
import { Table } from './table';

// Past months do not change, and this one need not be followed by the second.
const REFRESH_MS = 30_000;

type GroupsProps = { groups: Api.CostGroup[]; title: string; isShort?: boolean };

function Groups({ groups, title, isShort }: GroupsProps): JSX.Element {
  const name = ({ key }: Api.CostGroup) => {
    const text = [key.tenant, key.workflow, key.provider, key.model].filter(Boolean).join('/');
    if (key.tenant) return <a href={changed({ tenant: text })}>{text}</a>;
    return text || <span class="quiet">no {title.toLowerCase()}</span>;
  };
  if (groups.length === 0)
    return <Empty>No session ran and no model was called{isShort && ' in the regions that have answered'}.</Empty>;
  const show = (n?: number) => (n === undefined ? null : atLeast(n, isShort === true));
  const hasSessions = groups.some(({ sessions }) => sessions);
  return (
    <>
      <h3 class="label">By {title.toLowerCase()}</h3>
      <Table
        rows={groups.toSorted((a, b) => b.cost_microusd - a.cost_microusd)}
        keyOf={({ key }) => JSON.stringify(key)}
        columns={[
          ['Name', name, 'text'],
          hasSessions && ['Started', ({ sessions }) => show(sessions?.started), 'number'],
          hasSessions && ['Completed', ({ sessions }) => show(sessions?.completed), 'number'],
          hasSessions && ['Failed', ({ sessions }) => show(sessions?.failed), 'number'],
          hasSessions && ['Canceled', ({ sessions }) => show(sessions?.canceled), 'number'],
          ['Calls', (group) => show(group.calls), 'number'],
          ['Tokens in', (group) => show(group.tokens_in), 'number'],
          ['Tokens out', (group) => show(group.tokens_out), 'number'],
          ['Cost', (group) => <strong>{costOf(group, isShort)}</strong>, 'number'],
        ]}
      />
    </>
  );
}

// The node refuses a statement while a region or a quorum is missing.
export function Statement({ month, tenant }: { month: string; tenant: string }): JSX.Element {
  const url = (format?: string) => withQuery('/v1/sla/statement', { month, tenant, format });
  const loaded = useLoad(['statement', month, tenant], (signal) => get<Api.Statement>(url(), signal), {
    everyMs: REFRESH_MS,
  });
  const state = loaded.data && (loaded.data.final ? <State name="final" /> : <State name="provisional" tone="wait" />);
  return (
    <Panel title={`Statement of ${tenant}`} aside={state}>
      <Await loaded={loaded}>
        {({ workflows, models }) => (
          <>
            <Groups title="Workflow" groups={workflows} />
            {models.length > 0 && <Groups title="Model" groups={models} />}
            <div class="row actions">
              {['html', 'csv'].map((format) => (
                <Download key={format} url={url(format)} file={`statement-${tenant}-${month}.${format}`}>
                  {`Download the statement as ${format.toUpperCase()}`}
                </Download>
              ))}
            </div>
          </>
        )}
      </Await>
    </Panel>
  );
}

export function AllTenants({ month }: { month: string }): JSX.Element {
  const read = (signal: AbortSignal) => {
    const cost = (by: string) => get<Api.CostReport>(withQuery('/v1/sla/cost', { window: month, by }), signal);
    return Promise.all([cost('tenant'), cost('provider,model')]);
  };
  const loaded = useLoad(['cost of tenants', month], read, { everyMs: REFRESH_MS });
  return (
    <Panel title="Statements" aside={<span class="quiet">choose a tenant to see and download its own</span>}>
      <Await loaded={loaded}>
        {([tenants, models]) => (
          <>
            <Missing what="costs" from={[tenants, models]} />
            <Groups title="Tenant" groups={tenants.groups} isShort={isPartial(tenants)} />
            {models.groups.length > 0 && <Groups title="Model" groups={models.groups} isShort={isPartial(models)} />}
          </>
        )}
      </Await>
    </Panel>
  );
}
