// What the models have cost, over time and by who has used them.

import type { JSX } from 'preact';
import { type Parameters, withQuery } from '../api';
import type { Trend } from '../api.generated';
import { sessionsColumn, sessionsIn } from '../components/behind';
import { Chart, type Line, PALETTE } from '../components/chart';
import { Download } from '../components/download';
import {
  Filters,
  filtersOf,
  GroupName,
  GroupTabs,
  groupingsOf,
  LABEL,
  nameOfGroup,
  nameOfGrouping,
} from '../components/groups';
import { Empty, Head, Meter, Pager, Panel } from '../components/layout';
import { Await } from '../components/loaded';
import {
  atLeast,
  CostTotals,
  costOf,
  getSeries,
  getTrend,
  isPartial,
  type Series,
  SeriesGaps,
  Windows,
  windowName,
} from '../components/series';
import { Table } from '../components/table';
import { percent, sum, usd } from '../format';
import { useLoad } from '../load';
import type { PageProps } from '../location';

// The last colour of the palette is kept for the bar that sums up all further groups.
const GROUPS_DRAWN = PALETTE.length - 1;
// The grouping that is offered while no label is counted. Its tab explains how to count one.
const NO_LABEL = 'label';

// Stacked bars of the dearest groups, and one for all the others.
function stack({ total, groups }: Trend, by: string): Line[] {
  const costs = (points: Trend['total']['points']) => points.map((point) => point.cost_microusd);
  const upTo = (end: number) =>
    total.points.map((_, slot) => sum(groups.slice(0, end), ({ points }) => points[slot]?.cost_microusd ?? 0));
  const lines = groups.map(
    ({ name, points }, place): Line => ({
      label: nameOfGroup(by, name),
      values: upTo(place + 1),
      own: costs(points),
      color: PALETTE[place] ?? '',
      shape: 'bars',
    }),
  );
  return [{ label: 'All', values: costs(total.points), color: '--quiet', shape: 'bars' }, ...lines.reverse()];
}

function Groups({ series, by }: { series: Series; by: string }): JSX.Element {
  const { total, groups } = series;
  const isShort = isPartial(series);
  const share = ({ cost_microusd: cost }: Trend['total']) => cost / total.cost_microusd;
  const hasChildren =
    by === 'workflow' && groups.some((group) => (group.cost_with_children_microusd ?? 0) > group.cost_microusd);
  // Sessions cannot be searched by the other groupings, so every row would open the same list.
  const isSearchable = ['workflow', 'region'].includes(by) || by.startsWith(LABEL);
  return (
    <Table
      rows={groups}
      keyOf={({ name }) => name}
      empty="This page has no more groups."
      columns={[
        ['Name', ({ name }) => <GroupName by={by} name={name} />, 'text'],
        ['Calls', (group) => atLeast(group.calls, isShort), 'number'],
        total.unpriced_calls > 0 && ['Without a price', (group) => atLeast(group.unpriced_calls, isShort), 'number'],
        ['Tokens in', (group) => atLeast(group.tokens_in, isShort), 'number'],
        total.tokens_cached > 0 && ['Of these cached', (group) => atLeast(group.tokens_cached, isShort), 'number'],
        ['Tokens out', (group) => atLeast(group.tokens_out, isShort), 'number'],
        ['Cost', (group) => <strong>{costOf(group, isShort)}</strong>, 'number'],
        hasChildren && [
          'With children',
          ({ cost_with_children_microusd: cost }) =>
            cost === null ? null : atLeast(cost, isShort || total.unpriced_calls > 0, usd),
          'number',
        ],
        total.cost_microusd > 0 && [
          'Share',
          (group) =>
            group.cost_microusd === 0 && group.unpriced_calls > 0 ? null : (
              <span class="share">
                <Meter share={share(group)} /> {percent(share(group), 0)}
              </span>
            ),
        ],
        isSearchable && sessionsColumn(series, (group) => [sessionsIn(series, {}, { group }) ?? []].flat()),
      ]}
    />
  );
}

function Breakdown({ asked, by, query }: { asked: Parameters; by: string; query: URLSearchParams }): JSX.Element {
  const ofChart = { ...asked, by, limit: GROUPS_DRAWN };
  const ofTable = { ...asked, by, offset: query.get('cursor'), points: 'false' };
  const loaded = useLoad(['cost', ofTable], (signal) =>
    Promise.all([getSeries(ofChart, signal), getSeries(ofTable, signal)]),
  );
  return (
    <Await loaded={loaded}>
      {([chart, table]) => (
        <>
          {chart.total.cost_microusd > 0 && (
            <Chart
              label={`${costOf(chart.total)} in ${windowName(chart.window)}`}
              points={chart.total.points}
              slotSeconds={chart.slot_seconds}
              lines={stack(chart, by)}
              format={usd}
              height={240}
              linkOf={(slot) => sessionsIn(chart, {}, { slot })}
            />
          )}
          <Groups series={table} by={by} />
          <Pager query={query} next={table.next_offset?.toString()} />
        </>
      )}
    </Await>
  );
}

function Body({ trend, asked, query }: { trend: Trend; asked: Parameters; query: URLSearchParams }): JSX.Element {
  const { total, labels, window } = trend;
  const groupings = groupingsOf(['workflow', 'model', 'provider', 'role'], labels, query);
  if (!labels?.length) groupings.push(NO_LABEL);
  // A label that is no longer declared still has its past figures.
  const wanted = query.get('by') ?? '';
  if (wanted.startsWith(LABEL) && !groupings.includes(wanted)) groupings.push(wanted);
  const by = groupings.find((name) => name === wanted) ?? groupings.find((name) => !asked[name]) ?? 'workflow';
  const { indicator: _, region, version, ...selection } = asked;
  const isUsed = total.calls + total.cache_hits + (total.cost_with_children_microusd ?? 0) > 0;
  const none = isPartial(trend) ? 'Those that have answered have called no model' : 'No model was called';
  return (
    <>
      <SeriesGaps series={trend} what="costs" />
      <CostTotals cost={total} isShort={isPartial(trend)}>
        in {windowName(window)}
      </CostTotals>
      <Panel title={`By ${nameOfGrouping(by)}`} aside={<GroupTabs current={by} groupings={groupings} />}>
        {by === NO_LABEL ? (
          <Empty>
            No label of sessions is counted yet. To see the cost of each team, for example, start sessions with the
            label "team", after setting <code>sla.labels = ["team"]</code> on every node.
          </Empty>
        ) : isUsed ? (
          <Breakdown asked={asked} by={by} query={query} />
        ) : (
          <Empty>
            {none} in {windowName(window)}. A longer window may have more.
          </Empty>
        )}
      </Panel>
      {/* The report of cost cannot select a region or a version. */}
      {isUsed && by !== NO_LABEL && !region && !version && (
        <div class="row actions">
          <Download url={withQuery('/v1/sla/cost', { ...selection, by, format: 'csv' })} file={`cost-${window}.csv`}>
            Download as CSV
          </Download>
        </div>
      )}
    </>
  );
}

export function Cost({ query }: PageProps): JSX.Element {
  const [window, filters] = [query.get('window') || '24h', filtersOf(query)];
  const asked = { indicator: 'agent_response', window, ...filters };
  const loaded = useLoad(['cost', asked], (signal) => getTrend({ ...asked, points: 'false' }, signal));
  return (
    <>
      <Head title="Cost" about="Of models, each call at the price of its moment.">
        <Windows current={window} />
      </Head>
      <Filters filters={filters} />
      <Await loaded={loaded}>{(trend) => <Body trend={trend} asked={asked} query={query} />}</Await>
    </>
  );
}
