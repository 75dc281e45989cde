// What the models have cost, over time and by who has used them.

import type { JSX } from 'preact';
import type { Trend } from '../api.generated';
import { Chart, type Line, PALETTE } from '../components/chart';
import { Field, Search } from '../components/forms';
import { Filter, Head, Meter, Missing, Pager, Panel, Tabs } from '../components/layout';
import { Await } from '../components/loaded';
import { CostTotals, getSeries, sessionsOf, Windows } from '../components/series';
import { Table } from '../components/table';
import { count, percent, sum, usd } from '../format';
import { useLoad } from '../load';
import { changed, go, link, type PageProps } from '../location';

const GROUPS = ['workflow', 'model', 'provider', 'role', 'tenant', 'region'];
const LABEL = 'label:';

// Stacked bars of the dearest groups, and one for all the others.
function stack({ total, groups }: Trend): Line[] {
  const named = groups.slice(0, PALETTE.length - 1);
  const costs = (points: Trend['total']['points']) => points.map((point) => point.cost_microusd);
  const upTo = (end: number) =>
    total.points.map((_, slot) => sum(named.slice(0, end), ({ points }) => points[slot]?.cost_microusd ?? 0));
  const lines = named.map(
    ({ name, points }, place): Line => ({
      label: name || 'none',
      values: upTo(place + 1),
      own: costs(points),
      color: PALETTE[place] ?? '',
      shape: 'bars',
    }),
  );
  return [{ label: 'All', values: costs(total.points), color: '--quiet', shape: 'bars' }, ...lines.reverse()];
}

function Groups({ series, by }: { series: Trend; by: string }): JSX.Element {
  const share = ({ cost_microusd: cost }: Trend['total']) => cost / (series.total.cost_microusd || 1);
  return (
    <Table
      rows={series.groups}
      empty="No model was called."
      columns={[
        [
          'Name',
          ({ name }) =>
            name && by === 'workflow' ? <a href={link('/sessions', { workflow: name })}>{name}</a> : name || 'none',
          'text',
        ],
        ['Answers', (group) => count(group.n), 'number'],
        ['Calls', (group) => count(group.calls), 'number'],
        series.total.unpriced_calls > 0 && ['Unpriced', (group) => count(group.unpriced_calls), 'number'],
        ['Tokens in', (group) => count(group.tokens_in), 'number'],
        ['Tokens out', (group) => count(group.tokens_out), 'number'],
        ['Cost', (group) => usd(group.cost_microusd), 'number'],
        by === 'workflow' && ['With children', (group) => usd(group.cost_with_children_microusd), 'number'],
        [
          'Share',
          (group) => (
            <span class="share">
              <Meter share={share(group)} /> {percent(share(group), 0)}
            </span>
          ),
        ],
      ]}
    />
  );
}

export function Cost({ query }: PageProps): JSX.Element {
  const [window, by, tenant] = [query.get('window') || '24h', query.get('by') || 'workflow', query.get('tenant')];
  const loaded = useLoad(['cost', String(query)], (signal) =>
    getSeries({ indicator: 'agent_response', window, by, tenant, offset: query.get('cursor') }, signal),
  );
  const label = by.startsWith(LABEL) ? by.slice(LABEL.length) : '';
  const groupByLabel = (name?: string) => go(changed({ by: name && LABEL + name }));
  return (
    <>
      <Head title="Cost" about="Of models, each call at the price of its moment.">
        <Windows current={window} />
      </Head>
      {tenant && (
        <p class="row">
          <Filter parameter="tenant">tenant {tenant}</Filter>
        </p>
      )}
      <Await loaded={loaded}>
        {(series) => (
          <>
            <Missing what="costs" from={[series]} />
            <CostTotals cost={series.total}>in {series.window}</CostTotals>
            <Panel
              title={`By ${label || by}`}
              aside={
                <Tabs compact label="Groups" parameter="by" current={by} options={GROUPS.map((name) => [name, name])} />
              }
            >
              <Chart
                label={`${usd(series.total.cost_microusd)} in ${series.window}`}
                points={series.total.points}
                slotSeconds={series.slot_seconds}
                lines={stack(series)}
                format={usd}
                height={240}
                onPick={(index) => go(sessionsOf(series, index, {}))}
              />
              <Groups series={series} by={by} />
              <Pager query={query} next={series.next_offset?.toString()} />
            </Panel>
          </>
        )}
      </Await>
      <Search query={query} submit="Group" onSearch={(entries) => groupByLabel(entries.label?.trim())}>
        <Field label="Group by a label" name="label" value={label} placeholder="a name in sla.labels" />
      </Search>
    </>
  );
}
